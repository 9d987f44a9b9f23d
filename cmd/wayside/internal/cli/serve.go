package cli

import (
	"github.com/spf13/cobra"

	"wayside/cmd/wayside/internal/config"
	"wayside/cmd/wayside/internal/daemon"
)

func (a *App) serveCommand() *cobra.Command {
	var f configFlags
	c := &cobra.Command{
		Use:     "serve",
		Short:   "Run the broker",
		Long:    "Flags override the WAYSIDE_* environment variables, which override the configuration file, which overrides the defaults. The variable of a key is its path in upper case with underscores, such as WAYSIDE_STORAGE_QUOTA. SIGTERM or SIGINT shuts the broker down gracefully, and a second signal aborts the shutdown. SIGHUP reloads the configuration and mqtt.acl_file.",
		Example: "  wayside serve\n  wayside serve --mqtt 127.0.0.1:1883\n  wayside serve -c /etc/wayside/wayside.yaml --set storage.quota=2GiB",
		Args:    noArgs,
	}
	f.add(c)
	c.RunE = func(c *cobra.Command, _ []string) error {
		load := func() (config.Loaded, error) { return f.load(c, a) }
		return daemon.Run(c.Context(), daemon.Options{Load: load, Log: a.Stderr, Env: a.Env, Signals: a.Signals})
	}
	return c
}
