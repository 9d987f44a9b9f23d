package cli

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"wayside/cmd/wayside/internal/exit"
	"wayside/edge/setting"
	"wayside/edge/units"
)

// group returns a command that only holds subcommands.
func group(name, short string, commands ...*cobra.Command) *cobra.Command {
	c := &cobra.Command{Use: name, Short: short, Args: unknownCommand, RunE: func(c *cobra.Command, _ []string) error { return c.Help() }}
	c.AddCommand(commands...)
	return c
}

// noArgs rejects positional arguments.
func noArgs(c *cobra.Command, args []string) error {
	if len(args) == 0 {
		return nil
	}
	advice := c.CommandPath() + " takes no arguments; "
	if c.Flags().Lookup("config") != nil {
		advice += "pass a configuration file with -c; "
	}
	return usageError(c, strings.Join(args, " "), advice)
}

// renamedCommands maps former command names, which are rejected, to the names to suggest.
var renamedCommands = map[string]string{
	"store salvage":      "store repair",
	"token keys":         "token keygen",
	"uplink drain":       "uplink wait",
	"uplink forget":      "uplink routes delete",
	"uplink parked":      "uplink dlq",
	"uplink reload":      "reload",
	"uplink trust-clock": "clock trust",
}

// unknownCommand rejects the arguments of a command group, which cobra passes when no subcommand
// matches.
func unknownCommand(c *cobra.Command, args []string) error {
	if len(args) == 0 {
		return nil
	}
	var known []string
	typed := args[0] // or the command that it is a synonym of
	for _, sub := range c.Commands() {
		known = append(known, sub.Name())
		if slices.Contains(sub.SuggestFor, args[0]) {
			typed = sub.Name()
		}
	}
	_, group, _ := strings.Cut(c.CommandPath()+" ", " ")
	advice := "see " + c.CommandPath() + " --help"
	if renamed, ok := renamedCommands[group+args[0]]; ok {
		advice = "did you mean wayside " + renamed + "?"
	} else if suggestion := setting.Suggest(typed, known); suggestion != "" {
		advice = "did you mean " + c.CommandPath() + " " + suggestion + "?"
	}
	return exit.New(exit.Usage, "unknown command", group+args[0], advice)
}

// flagError reports a flag error. If an unknown command precedes the flag, it reports that instead.
func flagError(c *cobra.Command, err error) error {
	if args := c.Flags().Args(); c.HasSubCommands() && len(args) > 0 {
		return unknownCommand(c, args)
	}
	if unknown, ok := errors.AsType[*pflag.NotExistError](err); ok && unknown.GetSpecifiedShortnames() == "" {
		var known []string
		c.Flags().VisitAll(func(f *pflag.Flag) { known = append(known, f.Name) })
		if suggestion := setting.Suggest(unknown.GetSpecifiedName(), known); suggestion != "" {
			return exit.New(exit.Usage, "invalid usage", err.Error(), "did you mean --"+suggestion+"?")
		}
	}
	return usageError(c, err.Error(), "")
}

func usageError(c *cobra.Command, subject, advice string) error {
	return exit.New(exit.Usage, "invalid usage", subject, advice+"see "+c.CommandPath()+" --help")
}

// atMost accepts up to n positional arguments. argName names them in errors.
func atMost(n int, argName string) cobra.PositionalArgs {
	return func(c *cobra.Command, args []string) error {
		if len(args) <= n {
			return nil
		}
		return usageError(c, strings.Join(args, " "), c.CommandPath()+" takes at most one "+argName+"; ")
	}
}

// exactlyOne requires one non-empty positional argument. argName names it in errors.
func exactlyOne(argName string) cobra.PositionalArgs {
	return func(c *cobra.Command, args []string) error {
		if len(args) == 1 && args[0] != "" {
			return nil
		}
		if len(args) == 0 {
			return usageError(c, "missing "+argName, "")
		}
		return usageError(c, strings.Join(args, " "), c.CommandPath()+" takes exactly one "+argName+"; ")
	}
}

// exactly requires one non-empty positional argument for each name.
func exactly(argNames ...string) cobra.PositionalArgs {
	return func(c *cobra.Command, args []string) error {
		for i, name := range argNames {
			if i >= len(args) || args[i] == "" {
				return usageError(c, "missing "+name, "")
			}
		}
		if extra := args[len(argNames):]; len(extra) > 0 {
			return usageError(c, strings.Join(extra, " "), c.CommandPath()+" takes only "+strings.Join(argNames, " and ")+"; ")
		}
		return nil
	}
}

// oneOf returns a usage error unless value is one of the choices. name is a flag or an argument.
func oneOf(name, value string, choices ...string) error {
	if slices.Contains(choices, value) {
		return nil
	}
	last := len(choices) - 1
	expected := "expected " + strings.Join(choices[:last], ", ") + " or " + choices[last]
	return exit.New(exit.Usage, "invalid usage", name+" "+value, didYouMean(value, choices, expected))
}

// checkCount returns a usage error unless the value of -n is between 1 and limit.
func checkCount[T int | uint](n, limit T) error {
	if n < 1 || n > limit {
		return exit.New(exit.Usage, "invalid usage", fmt.Sprint("-n ", n), fmt.Sprint("expected 1 to ", limit))
	}
	return nil
}

// durationValue is a flag with the syntax of durations in the configuration, which includes days.
type durationValue time.Duration

func (d *durationValue) String() string { return units.FormatDuration(time.Duration(*d)) }
func (d *durationValue) Type() string   { return "duration" }

func (d *durationValue) Set(s string) error {
	parsed, err := units.ParseDuration(s)
	*d = durationValue(parsed)
	return err
}
