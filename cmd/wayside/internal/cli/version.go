package cli

import (
	"fmt"

	"github.com/spf13/cobra"

	"wayside/cmd/wayside/internal/host"
)

func (a *App) versionCommand() *cobra.Command {
	return &cobra.Command{
		Use:   "version",
		Short: "Print version, commit, Go version and platform",
		Args:  noArgs,
		RunE: func(c *cobra.Command, _ []string) error {
			_, err := fmt.Fprintln(c.OutOrStdout(), host.ReadBuild())
			return err
		},
	}
}
