package cli

import (
	"context"
	"fmt"
	"strings"

	"github.com/spf13/cobra"

	"wayside/cmd/wayside/internal/adminclient"
	"wayside/uplink/api"
)

func (a *App) reloadCommand() *cobra.Command {
	c := &cobra.Command{
		Use:   "reload",
		Short: "Read the configuration again, as SIGHUP does",
		Long:  "Every error is told, and then nothing changes. What changed and needs a restart is named.",
		Args:  noArgs,
	}
	return a.adminCommand(c, func(ctx context.Context, client *adminclient.Client, _ []string) error {
		var r api.ReloadResult
		if err := client.PostUplink(ctx, "reload", api.Request{}, &r); err != nil {
			return err
		}
		fmt.Fprintf(a.Stdout, "%s: reloaded\n", r.From)
		if len(r.Waiting) > 0 {
			fmt.Fprintf(a.Stdout, "changed, but takes effect only after a restart: %s\n", strings.Join(r.Waiting, ", "))
		}
		return nil
	})
}
