package cli

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/url"
	"slices"
	"time"

	"github.com/spf13/cobra"

	"wayside/cmd/wayside/internal/adminclient"
	"wayside/cmd/wayside/internal/daemon"
	"wayside/cmd/wayside/internal/exit"
	"wayside/cmd/wayside/internal/tty"
	"wayside/edge/admin/console"
	"wayside/edge/setting"
	"wayside/edge/units"
	"wayside/uplink/api"
)

func (a *App) uplinkCommand() *cobra.Command {
	return group("uplink", "Control the uplink of a running broker",
		a.uplinkStatusCommand(), a.uplinkPauseCommand("pause"), a.uplinkPauseCommand("resume"), a.uplinkRetryCommand(), a.uplinkRateCommand(), a.uplinkRoutesCommand(),
		a.uplinkWaitCommand(), a.dlqCommand())
}

func (a *App) uplinkPauseCommand(verb string) *cobra.Command {
	c := &cobra.Command{
		Use:     verb + " [ROUTE]",
		Short:   "Pause forwarding on one route or on all routes",
		Long:    "Waits for sends in flight to complete. Other messages stay in the backlog until wayside uplink resume. A pause persists across restarts.",
		Example: "  wayside uplink " + verb + "\n  wayside uplink " + verb + " sensors",
		Args:    atMost(1, "ROUTE"),
	}
	if verb == "resume" {
		c.Short, c.Long = "Resume forwarding on one route or on all routes", "Without ROUTE, all paused routes are resumed."
	}
	return a.adminCommand(c, func(ctx context.Context, client *adminclient.Client, args []string) error {
		name, route := "all routes", ""
		if len(args) == 1 && args[0] != "" {
			route, name = args[0], "route "+args[0]
		}
		if err := client.PostUplink(ctx, verb, api.Request{Route: route}, nil); err != nil {
			return suggestRoute(ctx, client, route, err)
		}
		fmt.Fprintf(a.Stdout, "%s: %sd\n", name, verb)
		return nil
	})
}

func (a *App) uplinkRetryCommand() *cobra.Command {
	c := &cobra.Command{
		Use:     "retry [ROUTE]",
		Short:   "End the backoff and connect to the cloud now",
		Long:    "Without ROUTE, all routes and downlinks are retried. The command does not wait for the result; wayside status shows it.",
		Example: "  wayside uplink retry && wayside uplink wait --timeout 1m",
		Args:    atMost(1, "ROUTE"),
	}
	asJSON := jsonFlag(c)
	return a.adminCommand(c, func(ctx context.Context, client *adminclient.Client, args []string) error {
		name, req := "all routes", api.Request{}
		if len(args) == 1 && args[0] != "" {
			name, req.Route = "route "+args[0], args[0]
		}
		if err := client.PostUplink(ctx, "retry", req, nil); err != nil {
			return suggestRoute(ctx, client, req.Route, err)
		}
		return a.printResult(*asJSON, req, a.sentence("%s: retrying now", name))
	})
}

func (a *App) uplinkRateCommand() *cobra.Command {
	c := &cobra.Command{
		Use:     "rate BYTES|off",
		Short:   "Set the global uplink rate limit in bytes per second",
		Long:    "The limit applies until the next reload or restart, which restores uplink.rate_limit. BYTES is measured before compression and may have a unit, such as 64KiB or 1MB.",
		Example: "  wayside uplink rate 64KiB\n  wayside uplink rate off",
		Args:    exactlyOne("BYTES|off"),
	}
	return a.adminCommand(c, func(ctx context.Context, client *adminclient.Client, args []string) error {
		limit, err := int64(0), error(nil)
		if args[0] != "off" {
			if limit, err = units.ParseSize(args[0]); err == nil && limit < 1 {
				err = errors.New("use off to remove the limit")
			}
			if err != nil {
				return exit.New(exit.Usage, "invalid usage", args[0], err.Error())
			}
		}
		if err := client.PostUplink(ctx, "rate", api.Request{Rate: &limit}, nil); err != nil {
			return err
		}
		text := "no limit"
		if limit > 0 {
			text = "limited to " + units.HumanBytes(limit) + "/s"
		}
		fmt.Fprintf(a.Stdout, "all routes: %s, until the next reload or restart\n", text)
		return nil
	})
}

func (a *App) uplinkRoutesCommand() *cobra.Command {
	c := &cobra.Command{
		Use:     "routes",
		Short:   "List routes with their state, backlog, rate and limit",
		Example: "  wayside uplink routes",
		Args:    noArgs,
	}
	c.AddCommand(a.routesDeleteCommand())
	asJSON := jsonFlag(c)
	return a.adminCommand(c, func(ctx context.Context, client *adminclient.Client, _ []string) error {
		var r api.Routes
		if err := client.GetUplink(ctx, "routes", &r); err != nil {
			return err
		}
		if *asJSON {
			return a.printJSON(r)
		}
		tty.Table(a.Stdout, "", routeRows(r.Routes))
		for _, orphaned := range r.OrphanedRoutes {
			fmt.Fprintln(a.Stdout, daemon.DescribeOrphanedRoute(orphaned))
		}
		if r.RateLimit > 0 {
			fmt.Fprintf(a.Stdout, "global rate limit: %s/s\n", units.HumanBytes(r.RateLimit))
		}
		for _, line := range describeDataCap(&r.DataCap) {
			fmt.Fprintln(a.Stdout, line)
		}
		return nil
	})
}

func (a *App) routesDeleteCommand() *cobra.Command {
	c := &cobra.Command{
		Use:     "delete ROUTE",
		Short:   "Discard the backlog that a removed or narrowed route has left",
		Long:    "On the topics that it no longer forwards, a route keeps its subscriptions and backlog, so that it can resume if it is restored. This command deletes those subscriptions, after stating how many messages they hold and asking for confirmation. It also works while the uplink is off. A later route to the same cloud topics starts with the messages that follow.",
		Example: "  wayside uplink routes delete old-sensors",
		Args:    exactlyOne("ROUTE"),
	}
	yes, asJSON := yesFlag(c), jsonFlag(c)
	return a.adminCommand(c, func(ctx context.Context, client *adminclient.Client, args []string) error {
		var r api.OrphanedRoute
		if err := client.GetUplink(ctx, "routes/orphaned?"+url.Values{"route": args}.Encode(), &r); err != nil {
			return suggestRoute(ctx, client, args[0], err)
		}
		consequences := []string{fmt.Sprintf("This discards %[2]s (%[3]s) in %[4]s that route %[1]s no longer forwards.", r.Name, units.Count(r.Messages, "message"), units.HumanBytes(r.Bytes), units.Count(r.Topics, "topic"))}
		if r.Messages > 0 {
			consequences = append(consequences, "WARNING: that backlog did NOT reach the cloud on this route. To forward it, restore the route in uplink.routes as it was.")
		}
		if err := a.confirm(ctx, *yes, "delete that backlog of route "+r.Name, consequences...); err != nil {
			return err
		}
		if err := client.PostUplink(ctx, "routes/delete", api.Request{Route: args[0]}, &r); err != nil {
			return err
		}
		if *asJSON {
			return a.printJSON(r)
		}
		fmt.Fprintf(a.Stdout, "kept backlog of route %s deleted, discarding %s (%s) in %s\n", r.Name, units.Count(r.Messages, "message"), units.HumanBytes(r.Bytes), units.Count(r.Topics, "topic"))
		return nil
	})
}

// suggestRoute returns the error of a request for a route, or a suggestion if name is misspelled.
func suggestRoute(ctx context.Context, client *adminclient.Client, name string, err error) error {
	var all api.Routes
	if len(name) < 2 || client.GetUplink(ctx, "routes", &all) != nil { // any single character is close to any other
		return err
	}
	var known []string
	for _, r := range all.Routes {
		known = append(known, r.Name)
	}
	for _, r := range all.OrphanedRoutes {
		known = append(known, r.Name)
	}
	if setting.Suggest(name, known) == "" || slices.Contains(known, name) {
		return err
	}
	return notFound("route", name, known, "wayside uplink routes")
}

const (
	// drainPollInterval is how often uplink wait polls the backlog.
	drainPollInterval = 500 * time.Millisecond
	// refusedPolls is how many polls in a row must find the uplink refused before uplink wait fails.
	// After a reload, the status shows the old refusal until the retry has succeeded.
	refusedPolls = 10
)

func (a *App) uplinkWaitCommand() *cobra.Command {
	c := &cobra.Command{
		Use:     "wait",
		Short:   "Wait until the uplink backlog is empty",
		Long:    "Shows progress. Lingering messages are sent at once, if your role is a superuser. Run it before you decommission a device or replace its storage, after stopping the producers.",
		Example: "  wayside uplink wait --timeout 2h",
		Args:    noArgs,
	}
	timeout := c.Flags().String("timeout", "0", "fail after `DURATION`, such as 90s or 2h; 0 waits indefinitely")
	return a.adminCommand(c, func(ctx context.Context, client *adminclient.Client, _ []string) error {
		limit, err := units.ParseDuration(*timeout)
		if err != nil {
			return exit.New(exit.Usage, "invalid usage", "--timeout", err.Error())
		}
		if limit > 0 {
			var cancel context.CancelFunc
			ctx, cancel = context.WithTimeout(ctx, limit)
			defer cancel()
		}
		bar := tty.StartProgress(a.Stderr, "drain")
		last, err := awaitDrain(ctx, client, bar)
		bar.Stop()
		if err != nil {
			return err
		}
		fmt.Fprintln(a.Stdout, "the uplink backlog is empty; run wayside uplink dlq list to check for dead letters")
		for _, text := range unmatchedRoutes(last) {
			fmt.Fprintln(a.Stdout, text)
		}
		for _, orphaned := range last.OrphanedRoutes {
			fmt.Fprintln(a.Stdout, daemon.DescribeOrphanedRoute(orphaned))
		}
		return nil
	})
}

func awaitDrain(ctx context.Context, client *adminclient.Client, bar *tty.Progress) (*api.Status, error) {
	refused := 0
	for peak := int64(0); ; sleep(ctx, drainPollInterval) {
		var s console.Status
		raw, err := client.Status(ctx)
		decodeErr := json.Unmarshal(raw, &s)
		r := s.Sections.Uplink
		switch {
		case errors.Is(ctx.Err(), context.DeadlineExceeded):
			return nil, exit.New(exit.Failure, "timed out before the backlog was forwarded", client.URL, "see wayside status")
		case ctx.Err() != nil:
			return nil, exit.New(exit.Failure, "interrupted", client.URL, "see wayside status for the remaining backlog")
		case err != nil:
			return nil, err
		case decodeErr != nil || r == nil:
			return nil, exit.New(exit.Unreachable, "invalid status response", client.URL, "check that the address matches listen.admin")
		case r.State == api.Off:
			return nil, exit.New(exit.Failure, "the broker has no uplink", client.URL, "set uplink.url and uplink.routes")
		case r.Backlog == 0 && r.Uncounted == 0:
			return r, nil
		case r.Backlog == 0 && r.Uncounted == r.Deferred:
			return nil, exit.New(exit.Failure, "limits.memory has no room to forward "+units.Count(r.Deferred, "topic"), r.URL, "raise limits.memory, or narrow the routes")
		case r.State != api.Refused:
			refused = 0
		default:
			if refused++; refused == refusedPolls {
				return nil, exit.New(exit.Failure, "the cloud refused the uplink", r.URL, r.Reason+"; fix the cause, then run wayside reload")
			}
		}
		detail := r.Reason
		if r.Lingering > 0 {
			if err := client.PostUplink(ctx, "flush", api.Request{}, nil); err != nil && detail == "" {
				detail = "waiting for the linger time: " + err.Error()
			}
		}
		if r.Uncounted > 0 {
			detail = "and " + units.Count(r.Uncounted, "topic") + " not counted yet; check the log if this persists"
		} else if detail == "" && r.Drain > 0 {
			detail = fmt.Sprint("about ", time.Duration(r.Drain+1)*time.Second)
		}
		peak = max(peak, r.BacklogBytes)
		bar.Set(peak-r.BacklogBytes, peak)
		bar.SetStatus(fmt.Sprintf("%s left  %s", units.HumanBytes(r.BacklogBytes), detail))
	}
}
