package cli

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"strings"

	"github.com/spf13/cobra"
	"gopkg.in/yaml.v3"

	"wayside/cmd/wayside/internal/adminclient"
	"wayside/cmd/wayside/internal/config"
	"wayside/cmd/wayside/internal/daemon"
	"wayside/cmd/wayside/internal/exit"
	"wayside/uplink/api"
)

// configFlags holds the flags of commands that load the configuration.
type configFlags struct {
	file                             string
	data, listen, mqtt, kafka, admin string
	sets                             []string
}

func (f *configFlags) add(c *cobra.Command) {
	flags := c.Flags()
	flags.StringVarP(&f.file, "config", "c", "", "read the configuration from `FILE` (default: built-in defaults)")
	bindEnv(flags, "config", config.EnvConfig)
	flags.StringVar(&f.data, "data", "", "store data in `DIR` (storage.path)")
	flags.StringVar(&f.listen, "listen", "", "listen for Pulsar clients on `ADDR` (listen.pulsar)")
	flags.StringVar(&f.mqtt, "mqtt", "", "listen for MQTT clients on `ADDR` (listen.mqtt)")
	flags.StringVar(&f.kafka, "kafka", "", "listen for Kafka clients on `ADDR` (listen.kafka)")
	flags.StringVar(&f.admin, "admin", "", "serve the admin API and metrics on `ADDR` (listen.admin)")
	flags.StringArrayVar(&f.sets, "set", nil, "override a configuration key with `KEY=VALUE` (repeatable)")
}

// load reads the file named by -c and applies the environment and the flags to it, --set last.
func (f *configFlags) load(c *cobra.Command, a *App) (config.Loaded, error) {
	overrides := []config.Override{}
	for _, o := range []config.Override{
		{Flag: "data", Path: "storage.path", Value: f.data},
		{Flag: "listen", Path: "listen.pulsar", Value: f.listen},
		{Flag: "mqtt", Path: "listen.mqtt", Value: f.mqtt},
		{Flag: "kafka", Path: "listen.kafka", Value: f.kafka},
		{Flag: "admin", Path: "listen.admin", Value: f.admin},
	} {
		if c.Flags().Changed(o.Flag) {
			o.Flag = "--" + o.Flag
			overrides = append(overrides, o)
		}
	}
	for _, set := range f.sets {
		path, value, ok := strings.Cut(set, "=")
		if !ok {
			return config.Loaded{}, exit.New(exit.Usage, "invalid usage", "--set "+set, "expected --set KEY=VALUE")
		}
		overrides = append(overrides, config.Override{Flag: "--set", Path: path, Value: value})
	}
	if f.file == "" && c.Flags().Changed("config") {
		return config.Loaded{}, exit.New(exit.Usage, "invalid usage", "-c", "specify a file, or omit -c to use the defaults")
	}
	cfg, err := config.Load(f.file, overrides, a.Env)
	if err == nil {
		cfg.UseUserDataDir(a.Env)
	}
	cfg.CheckEnvironment(a.Environ)
	return cfg, err
}

func (a *App) configCommand() *cobra.Command {
	return group("config", "Print and validate the configuration", &cobra.Command{
		Use:     "default",
		Short:   "Print the default configuration file with comments",
		Example: "  wayside config default > wayside.yaml",
		Args:    noArgs,
		RunE: func(c *cobra.Command, _ []string) error {
			_, err := io.WriteString(c.OutOrStdout(), config.DefaultFile())
			return err
		},
	}, a.configCheckCommand(), a.configShowCommand())
}

func (a *App) configCheckCommand() *cobra.Command {
	var f configFlags
	c := &cobra.Command{
		Use:   "check",
		Short: "Validate a configuration and report all errors",
		Long: "It also checks the files, the data directory and the listen addresses that the configuration names. What only the broker's user can read is skipped with a warning. " +
			"With --against-running it prints what a reload and a restart would change in the running broker and its stored state, and changes nothing. " +
			"The broker applies its own flags and environment to the file. It is found through --admin, $" + config.EnvAdminURL + " or listen.admin.",
		Example: "  wayside config check -c /etc/wayside/wayside.yaml\n  wayside config check -c edited.yaml --against-running",
		Args:    noArgs,
	}
	f.add(c)
	preview := c.Flags().Bool("against-running", false, "preview the configuration on the running broker")
	elsewhere := c.Flags().Bool("other-machine", false, "skip the files, directories, addresses and secrets, which exist only on the target machine")
	c.RunE = func(c *cobra.Command, _ []string) error {
		adminURL, _ := a.Env(config.EnvAdminURL)
		if *preview && f.file == "" {
			return exit.New(exit.Usage, "invalid usage", "--against-running", "name the edited file with -c")
		}
		if admin := c.Flags().Lookup("admin"); *preview && admin.Changed { // it names the broker, as for other commands
			adminURL, admin.Changed = f.admin, false
		}
		local := *a
		if *preview || *elsewhere {
			local.Env = config.AssumeSecrets(a.Env)
		}
		cfg, err := f.load(c, &local)
		a.warn(cfg.Warnings)
		if err == nil && !*elsewhere {
			var warnings []string
			warnings, err = daemon.Check(&cfg)
			a.warn(warnings)
		}
		switch {
		case err != nil:
			return err
		case *preview:
			return a.previewConfig(c.Context(), cmp.Or(adminURL, cfg.LocalAdminURL(), defaultAdminURL), cfg.Input)
		}
		fmt.Fprintf(c.OutOrStdout(), "%s: ok\n", cfg.Source())
		return nil
	}
	return c
}

// previewConfig prints what the broker at url would do with a configuration.
func (a *App) previewConfig(ctx context.Context, url string, in config.Input) error {
	ctx, cancel := a.signalContext(ctx)
	defer cancel()
	body, _ := json.Marshal(in) // strings cannot fail
	var r api.ReloadResult
	if err := adminclient.New(url, a.credentials).Call(ctx, http.MethodPost, daemon.PreviewPath, body, &r); err != nil {
		return err
	}
	a.printEdit(&r, "ok", "nothing would change", "a reload would change")
	return nil
}

func (a *App) configShowCommand() *cobra.Command {
	var f configFlags
	c := &cobra.Command{
		Use:     "show",
		Short:   "Show the effective configuration and the source of each value, with secrets masked",
		Example: "  wayside config show -c /etc/wayside/wayside.yaml",
		Args:    noArgs,
	}
	asJSON := c.Flags().Bool("json", false, "print the values as JSON, without their sources")
	f.add(c)
	c.RunE = func(c *cobra.Command, _ []string) error {
		cfg, err := f.load(c, a)
		a.warn(cfg.Warnings)
		if err != nil {
			return err
		}
		if !*asJSON {
			cfg.Print(c.OutOrStdout())
			return nil
		}
		var text bytes.Buffer
		var values map[string]any
		cfg.Print(&text)
		if err := yaml.Unmarshal(text.Bytes(), &values); err != nil {
			return exit.New(exit.Failure, "cannot convert the configuration to JSON", cfg.Source(), err.Error())
		}
		return a.printJSON(values)
	}
	return c
}
