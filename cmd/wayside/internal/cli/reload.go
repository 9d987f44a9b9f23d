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
		Use:     "reload",
		Short:   "Reload the configuration of a running broker",
		Long:    "Equivalent to sending SIGHUP. It also reads mqtt.acl_file again. If either file is invalid, all errors are reported and nothing changes. Changed keys that require a restart are listed.",
		Example: "  wayside reload",
		Args:    noArgs,
	}
	asJSON := jsonFlag(c)
	return a.adminCommand(c, func(ctx context.Context, client *adminclient.Client, _ []string) error {
		var r api.ReloadResult
		if err := client.PostUplink(ctx, "reload", api.Request{}, &r); err != nil {
			return err
		}
		if *asJSON {
			return a.printJSON(r)
		}
		fmt.Fprintf(a.Stdout, "%s: reloaded\n", r.From)
		if len(r.Waiting) > 0 {
			fmt.Fprintf(a.Stdout, "restart required to apply: %s\n", strings.Join(r.Waiting, ", "))
		}
		return nil
	})
}
