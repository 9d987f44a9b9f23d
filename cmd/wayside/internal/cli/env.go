package cli

import (
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"wayside/cmd/wayside/internal/config"
	"wayside/cmd/wayside/internal/exit"
)

// envAnnotation is the key of the flag annotation that names the flag's environment variable.
const envAnnotation = "env"

// bindEnv makes an environment variable the default of a flag, and names it in the flag's help.
func bindEnv(flags *pflag.FlagSet, name, variable string) {
	f := flags.Lookup(name)
	f.Usage += " [$" + variable + "]"
	f.Annotations = map[string][]string{envAnnotation: {variable}}
}

// visitEnvFlags calls visit for each flag of c that is not on the command line and whose variable
// is not empty.
func (a *App) visitEnvFlags(c *cobra.Command, visit func(f *pflag.Flag, variable, value string)) {
	c.Flags().VisitAll(func(f *pflag.Flag) {
		for _, variable := range f.Annotations[envAnnotation] {
			if value, _ := a.Env(variable); value != "" && !f.Changed {
				visit(f, variable, value)
			}
		}
	})
}

// applyEnv runs before every command. It sets flags from their variables and warns of misspelled
// variables. Commands that load the configuration report the warnings themselves.
func (a *App) applyEnv(c *cobra.Command, _ []string) {
	a.visitEnvFlags(c, func(f *pflag.Flag, _, value string) {
		_ = f.Value.Set(value) // only string flags are bound
	})
	if c.Flags().Lookup("set") == nil && c.Flags().Lookup("token-file") != nil {
		a.warn(config.EnvWarnings(a.Environ))
	}
}

func (a *App) warn(warnings []string) {
	for _, w := range warnings {
		fmt.Fprintln(a.Stderr, "wayside: warning:", w)
	}
}

// nameEnv adds a line to err for each variable whose value err mentions, because that value is not
// on the command line.
func (a *App) nameEnv(c *cobra.Command, err error) error {
	var e *exit.Error
	if !errors.As(err, &e) || errors.Is(err, errDegraded) { // no flag causes a degraded broker
		return err
	}
	a.visitEnvFlags(c, func(f *pflag.Flag, variable, value string) {
		if slices.ContainsFunc(e.Lines, func(line string) bool { return strings.Contains(line, value) }) {
			e.Lines = append(e.Lines, "--"+f.Name+" was set by the environment variable "+variable)
		}
	})
	return err
}
