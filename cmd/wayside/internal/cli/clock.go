package cli

import (
	"context"
	"fmt"

	"github.com/spf13/cobra"

	"wayside/cmd/wayside/internal/adminclient"
	"wayside/uplink/api"
)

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
