package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"time"

	"github.com/spf13/cobra"

	"wayside/cmd/wayside/internal/adminclient"
	"wayside/cmd/wayside/internal/exit"
	"wayside/cmd/wayside/internal/tty"
	"wayside/cmd/wayside/internal/units"
	"wayside/edge/admin"
	"wayside/uplink/api"
)

// drainPoll is how often the broker is asked what still waits.
const drainPoll = 500 * time.Millisecond

func (m *Main) uplinkDrainCommand() *cobra.Command {
	c := &cobra.Command{
		Use:   "wait",
		Short: "Wait until nothing waits for the cloud, and show how far that is",
		Long:  "Changes nothing. For before a device is switched off or its card is changed: stop its publishers first.",
		Args:  onlyFlags,
	}
	timeout := c.Flags().String("timeout", "0", "fail after `DURATION`, such as 90s or 2h; 0 waits indefinitely")
	return m.adminCommand(c, func(ctx context.Context, client *adminclient.Client, _ []string) error {
		limit, err := units.ParseDuration(*timeout)
		if err != nil {
			return exit.New(exit.Usage, "wrong usage", "--timeout", err.Error())
		}
		if limit > 0 {
			var cancel context.CancelFunc
			ctx, cancel = context.WithTimeout(ctx, limit)
			defer cancel()
		}
		bar := tty.StartProgress(m.Stderr, "drain")
		last, err := awaitDrain(ctx, client, bar)
		bar.Stop()
		if err != nil {
			return err
		}
		fmt.Fprintln(m.Stdout, "nothing waits for the cloud; wayside uplink dlq list shows what it would not take")
		for _, text := range unmatchedRoutes(last) {
			fmt.Fprintln(m.Stdout, text)
		}
		for _, former := range last.OrphanedRoutes {
			fmt.Fprintln(m.Stdout, formerText(former))
		}
		return nil
	})
}

func awaitDrain(ctx context.Context, client *adminclient.Client, bar *tty.Progress) (*api.Status, error) {
	for most := int64(0); ; pause(ctx, drainPoll) {
		var s admin.Status
		raw, err := client.Status(ctx)
		decodeErr := json.Unmarshal(raw, &s)
		r := s.Sections.Uplink
		switch {
		case errors.Is(ctx.Err(), context.DeadlineExceeded):
			return nil, exit.New(exit.Failure, "timed out before the backlog was forwarded", client.URL, "see wayside status")
		case ctx.Err() != nil:
			return nil, exit.New(exit.Failure, "stopped waiting", client.URL, "wayside status tells what still waits, and why")
		case err != nil:
			return nil, err
		case decodeErr != nil || r == nil:
			return nil, exit.New(exit.Unreachable, "no status of a Wayside", client.URL, "is this its listen.admin?")
		case r.State == api.Off:
			return nil, exit.New(exit.Failure, "the broker has no uplink", client.URL, "set uplink.url and uplink.routes")
		case r.Backlog == 0 && r.Uncounted == 0:
			return r, nil
		case r.Backlog == 0 && r.Uncounted == r.Deferred:
			return nil, exit.New(exit.Failure, "limits.memory has no room to forward "+units.Count(r.Deferred, "topic"), r.URL, "raise limits.memory, or narrow the routes")
		case r.State == api.Refused:
			return nil, exit.New(exit.Failure, "uplink is refused", r.URL, r.Reason+"; see to that, then wayside reload")
		}
		outlook := r.Reason
		if r.Uncounted > 0 {
			outlook = "and " + units.Count(r.Uncounted, "topic") + " not counted yet; if that lasts, the log says why"
		} else if outlook == "" && r.Drain > 0 {
			outlook = fmt.Sprint("about ", time.Duration(r.Drain+1)*time.Second)
		}
		most = max(most, r.BacklogBytes)
		bar.Set(most-r.BacklogBytes, most)
		bar.SetStatus(fmt.Sprintf("%s left  %s", units.HumanBytes(r.BacklogBytes), outlook))
	}
}
