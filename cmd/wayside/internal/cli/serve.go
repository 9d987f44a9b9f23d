package cli

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"github.com/spf13/cobra"

	"wayside/cmd/wayside/internal/adminclient"
	"wayside/cmd/wayside/internal/config"
	"wayside/cmd/wayside/internal/daemon"
	"wayside/cmd/wayside/internal/exit"
	"wayside/cmd/wayside/internal/tty"
	"wayside/uplink/api"
)

func (a *App) serveCommand() *cobra.Command {
	var f configFlags
	c := &cobra.Command{
		Use:     "serve",
		Short:   "Run the broker",
		Long:    "Flags override the WAYSIDE_* environment variables, which override the configuration file, which overrides the defaults. The variable of a key is its path in upper case with underscores, such as WAYSIDE_STORAGE_QUOTA. SIGTERM or SIGINT shuts the broker down gracefully, and a second signal aborts the shutdown. SIGHUP reloads the configuration and mqtt.acl_file.",
		Example: "  wayside serve\n  wayside serve --mqtt 127.0.0.1:1883 --kafka 127.0.0.1:9092\n  wayside serve -c /etc/wayside/wayside.yaml --set storage.quota=2GiB",
		Args:    noArgs,
	}
	f.add(c)
	c.RunE = func(c *cobra.Command, _ []string) error {
		load := func() (config.Loaded, error) { return f.load(c, a) }
		return daemon.Run(c.Context(), daemon.Options{Load: load, Log: a.Stderr, Env: a.Env, Signals: a.Signals})
	}
	return c
}

func (a *App) reloadCommand() *cobra.Command {
	c := &cobra.Command{
		Use:     "reload",
		Short:   "Reload the configuration of a running broker",
		Long:    "The broker reads the file that it was started with, and mqtt.acl_file, as it does on SIGHUP. If either file is invalid, all errors are reported and nothing changes. Otherwise it prints each change, which of them require a restart, and what they do to stored state.",
		Example: "  wayside config check -c wayside.yaml --against-running   # a preview\n  wayside reload",
		Args:    noArgs,
	}
	asJSON := jsonFlag(c)
	return a.adminCommand(c, func(ctx context.Context, client *adminclient.Client, _ []string) error {
		var r api.ReloadResult
		if err := client.PostUplink(ctx, "reload", api.Request{}, &r); err != nil {
			if e, ok := errors.AsType[*exit.Error](err); ok && e.Code == exit.Usage {
				e.Lines = append(e.Lines, "nothing was reloaded; the broker keeps running with its previous configuration")
			}
			return err
		}
		if *asJSON {
			return a.printJSON(r)
		}
		a.printEdit(&r, "reloaded", "nothing changed", "changed")
		return nil
	})
}

// printEdit prints the result of a reload or its preview, in the words that the caller gives.
func (a *App) printEdit(r *api.ReloadResult, outcome, unchanged, changed string) {
	fmt.Fprintf(a.Stdout, "%s: %s\n", r.From, outcome)
	if len(r.Changes)+len(r.Waiting) == 0 {
		fmt.Fprintln(a.Stdout, unchanged)
	}
	section := func(title string, lines []string) {
		if len(lines) > 0 {
			fmt.Fprintln(a.Stdout, title)
		}
		for _, line := range lines {
			fmt.Fprintln(a.Stdout, " ", tty.Escape(line))
		}
	}
	section(changed+":", r.Changes)
	section("effect on stored state:", r.Effects)
	section("restart required to apply: "+strings.Join(r.Waiting, ", "), r.RestartChanges)
	section("effect of the restart on stored state:", r.RestartEffects)
}

func (a *App) clockCommand() *cobra.Command {
	return group("clock", "Manage the clock state of a running broker", a.clockTrustCommand())
}

func (a *App) clockTrustCommand() *cobra.Command {
	c := &cobra.Command{
		Use:     "trust",
		Short:   "Trust the system clock even though the broker has recorded a later time",
		Example: "  wayside clock trust",
		Args:    noArgs,
	}
	return a.adminCommand(c, func(ctx context.Context, client *adminclient.Client, _ []string) error {
		if err := client.PostUplink(ctx, "trust-clock", api.Request{}, nil); err != nil {
			return err
		}
		fmt.Fprintln(a.Stdout, "the clock is now trusted")
		return nil
	})
}
