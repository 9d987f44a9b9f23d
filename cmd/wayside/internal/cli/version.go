package cli

import (
	"fmt"

	"github.com/spf13/cobra"

	"wayside/cmd/wayside/internal/host"
)

func (a *App) versionCommand() *cobra.Command {
	c := &cobra.Command{
		Use:     "version",
		Short:   "Print version, commit, Go version and platform",
		Example: "  wayside version\n  wayside --version",
		Args:    noArgs,
	}
	asJSON := jsonFlag(c)
	c.RunE = func(*cobra.Command, []string) error {
		build := host.ReadBuild()
		return a.printResult(*asJSON, build, a.sentence("%s", build))
	}
	return c
}

// addVersionFlag makes root print the version for --version, and its help otherwise.
func (a *App) addVersionFlag(root *cobra.Command) {
	version := root.Flags().Bool("version", false, "print the version")
	root.RunE = func(c *cobra.Command, _ []string) error {
		if !*version {
			return c.Help()
		}
		fmt.Fprintln(a.Stdout, host.ReadBuild())
		return nil
	}
}
