package cli

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"wayside/cmd/wayside/internal/adminclient"
	"wayside/cmd/wayside/internal/exit"
	"wayside/cmd/wayside/internal/tty"
	"wayside/cmd/wayside/internal/units"
	"wayside/edge/admin/console"
)

// topInterval is the delay between refreshes, in addition to the time to fetch and draw.
const topInterval = time.Second

func (a *App) topCommand() *cobra.Command {
	frames := 0
	c := &cobra.Command{
		Use:     "top",
		Short:   "Show a live view of rates, backlog, subscriptions, disk and uplink",
		Long:    "On a terminal, only changes are redrawn, which suits slow links. Press q or Ctrl-C to quit. Otherwise a full screen is printed every second.",
		Example: "  wayside top\n  wayside top -n 60 --json > minute.jsonl",
		Args:    noArgs,
	}
	c.Flags().IntVarP(&frames, "count", "n", 0, "exit after `N` refreshes (0: never)")
	return a.adminCommand(c, func(ctx context.Context, client *adminclient.Client, _ []string) error {
		if frames < 0 {
			return usageError(c, "-n", "must not be negative; ")
		}
		return a.top(ctx, client, frames)
	})
}

// top redraws the screen frames times, or until ctx ends if frames is 0. Only a failure of the
// first request is an error; later failures are displayed and retried.
func (a *App) top(ctx context.Context, client *adminclient.Client, frames int) (err error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	now, err := takeSnapshot(ctx, client)
	if err != nil {
		return err
	}
	t, err := tty.OpenScreen(a.Stdin, a.Stdout, cancel)
	if err != nil {
		return exit.New(exit.Failure, "cannot use the terminal", "standard input", err.Error())
	}
	defer func() { err = errors.Join(err, t.Close()) }()
	var before *snapshot
	for n := 1; ; n++ {
		width, height := t.Size()
		if err := t.Draw(now.lines(before, width, height)); err != nil {
			return exit.New(exit.Failure, "cannot write", "standard output", exit.OSReason(err))
		}
		if n == frames {
			return nil
		}
		sleep(ctx, topInterval)
		next, err := takeSnapshot(ctx, client)
		switch {
		case ctx.Err() != nil:
			return nil
		case err != nil:
			now.fetchError = strings.TrimSpace(err.Error())
		default:
			before, now = now, next
		}
	}
}

// snapshot is a status with the time at which it was taken.
type snapshot struct {
	url        string
	time       time.Time
	status     console.Status
	fetchError string // error of the latest refresh, if it failed
}

func takeSnapshot(ctx context.Context, client *adminclient.Client) (*snapshot, error) {
	raw, err := client.Status(ctx)
	if err != nil {
		return nil, err
	}
	l := &snapshot{url: client.URL, time: time.Now()}
	if err := json.Unmarshal(raw, &l.status); err != nil {
		return nil, exit.New(exit.Unreachable, "invalid status response", client.URL, err.Error())
	}
	return l, nil
}

// lines renders the screen, cropped to width and height. A height of 0 means unlimited.
func (sn *snapshot) lines(before *snapshot, width, height int) []string {
	var out bytes.Buffer
	w := printer{&out}
	if sn.fetchError != "" {
		w.line("", "NOT REACHABLE, last seen %s", sn.time.Format(time.TimeOnly))
		w.line("", "%s", sn.fetchError)
	}
	w.header(sn.url, &sn.status)
	w.line("in", "%s", sn.rate(before, func(t *console.TopicTotals) (int64, int64) { return t.MessagesIn, t.BytesIn }))
	w.line("out", "%s", sn.rate(before, func(t *console.TopicTotals) (int64, int64) { return t.MessagesOut, t.BytesOut }))
	w.clients(sn.status.Topics)
	w.disk(sn.status.Disk)
	if up := sn.status.Sections.Uplink; up != nil {
		w.uplinkSummary(up)
		for _, text := range describeDataCap(&up.DataCap) {
			w.line("", "%s", text)
		}
	}
	w.line("backlog", "%s in %s", units.HumanBytes(sn.status.Topics.BacklogBytes), units.Count(len(sn.status.Topics.Largest)+sn.status.Topics.Omitted, "topic"))
	if len(sn.status.Topics.Lags) > 0 {
		tty.Table(w, "", sn.lagRows(before))
	}
	all := strings.Split(strings.TrimRight(out.String(), "\n"), "\n")
	if height > 0 && len(all) > height {
		all = all[:height]
	}
	for i := range all {
		all[i] = tty.Truncate(all[i], width)
	}
	return all
}

// rate formats the rate since the previous snapshot, or the totals if there is none.
func (sn *snapshot) rate(before *snapshot, of func(*console.TopicTotals) (messages, bytes int64)) string {
	messages, bytes := of(&sn.status.Topics)
	if before == nil || sn.time.Sub(before.time) <= 0 {
		return fmt.Sprintf("%d messages since start (%s)", messages, units.HumanBytes(bytes))
	}
	seconds := sn.time.Sub(before.time).Seconds()
	m, b := of(&before.status.Topics)
	// The counters reset when the broker restarts.
	return fmt.Sprintf("%.1f messages/s, %s/s", max(float64(messages-m), 0)/seconds, units.HumanBytes(int64(max(float64(bytes-b), 0)/seconds)))
}

// maxSubscriptionWidth is the width at which subscription names are truncated.
const maxSubscriptionWidth = 28

func (sn *snapshot) lagRows(before *snapshot) [][]string {
	out := map[[2]string]int64{}
	if before != nil {
		for _, s := range before.status.Topics.Lags {
			out[[2]string{s.Topic, s.Subscription}] = s.MessagesOut
		}
	}
	rows := [][]string{{"LAG", "BYTES", "OUT/S", "CONSUMERS", "SUBSCRIPTION", "TOPIC"}}
	for _, s := range sn.status.Topics.Lags {
		rate := "-"
		if was, known := out[[2]string{s.Topic, s.Subscription}]; known && s.MessagesOut > was {
			rate = fmt.Sprintf("%.1f", float64(s.MessagesOut-was)/sn.time.Sub(before.time).Seconds())
		}
		rows = append(rows, []string{
			fmt.Sprint(s.Backlog), units.HumanBytes(s.BacklogBytes), rate, fmt.Sprint(s.Consumers), tty.Truncate(s.Subscription, maxSubscriptionWidth),
			strings.TrimPrefix(strings.TrimPrefix(s.Topic, "persistent://"), "public/default/"),
		})
	}
	return rows
}
