package cli

import (
	"strings"

	"github.com/spf13/cobra"

	"wayside/cmd/wayside/internal/config"
	"wayside/cmd/wayside/internal/exit"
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
	return usageError(c, strings.Join(args, " "), c.CommandPath()+" takes no arguments; ")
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
	for _, sub := range c.Commands() {
		known = append(known, sub.Name())
	}
	_, group, _ := strings.Cut(c.CommandPath()+" ", " ")
	advice := "see " + c.CommandPath() + " --help"
	if renamed, ok := renamedCommands[group+args[0]]; ok {
		advice = "did you mean wayside " + renamed + "?"
	} else if suggestion := config.Suggest(args[0], known); suggestion != "" {
		advice = "did you mean " + c.CommandPath() + " " + suggestion + "?"
	}
	return exit.New(exit.Usage, "unknown command", group+args[0], advice)
}

// flagError reports a flag error. If an unknown command precedes the flag, it reports that instead.
func flagError(c *cobra.Command, err error) error {
	if args := c.Flags().Args(); c.HasSubCommands() && len(args) > 0 {
		return unknownCommand(c, args)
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
