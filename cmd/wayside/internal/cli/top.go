package cli

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"wayside/cmd/wayside/internal/adminclient"
	"wayside/cmd/wayside/internal/exit"
	"wayside/cmd/wayside/internal/manage"
	"wayside/cmd/wayside/internal/tty"
	"wayside/edge"
	"wayside/edge/admin/console"
	"wayside/edge/units"
	"wayside/uplink/api"
)

const (
	// topInterval is the delay between refreshes, in addition to the time to fetch and draw.
	topInterval = time.Second
	// topTopics is the number of busiest topics that top shows.
	topTopics = 5
	// topTopicsEvery is the number of refreshes between requests for them. Their rates are averages
	// that change slowly.
	topTopicsEvery = 5
)

func (a *App) topCommand() *cobra.Command {
	frames := 0
	c := &cobra.Command{
		Use:     "top",
		Short:   "Show a live view of rates, backlog, subscriptions, disk and uplink",
		Long:    "On a terminal, only changes are redrawn, which suits slow links. Press q or Ctrl-C to quit. Otherwise a full screen is printed every second. Set NO_COLOR to turn colors off.\n\nThe rates of the five busiest topics are averages over one to two minutes; the others cover the time since the last refresh.",
		Example: "  wayside top\n  wayside top -n 60 --json > minute.jsonl",
		Args:    noArgs,
	}
	c.Flags().IntVarP(&frames, "count", "n", 0, "exit after `N` refreshes (0: never)")
	asJSON := c.Flags().Bool("json", false, "print the full status as a line of JSON at each refresh")
	return a.adminCommand(c, func(ctx context.Context, client *adminclient.Client, _ []string) error {
		if frames < 0 {
			return usageError(c, "-n", "must not be negative; ")
		}
		if *asJSON {
			return a.topJSON(ctx, client, frames)
		}
		return a.top(ctx, client, frames)
	})
}

// topJSON prints the status frames times, or until ctx ends if frames is 0.
func (a *App) topJSON(ctx context.Context, client *adminclient.Client, frames int) error {
	for n := 1; ; n++ {
		sn, err := takeSnapshot(ctx, client)
		if ctx.Err() != nil {
			return nil
		}
		if err == nil {
			err = a.printJSON(&sn.status)
		}
		if err != nil || n == frames {
			return err
		}
		sleep(ctx, topInterval)
	}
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
	var busiest []console.TopicRow
	color := tty.WantsColor(a.Stdout, a.Env)
	for n := 1; ; n++ {
		if n%topTopicsEvery == 1 && now.fetchError == "" {
			busiest, _ = manage.Broker{Client: client}.Topics(ctx, manage.TopicQuery{Sort: "in", Limit: topTopics}) // the next snapshot reports a failure
		}
		width, height := t.Size()
		if err := t.Draw(now.frame(before, busiest).render(width, height, color)); err != nil {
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

// frame collects the lines of a screen with their styles.
type frame struct {
	lines  []string
	styles []tty.Style
}

// add appends what write prints. The first line gets the style first, and the others rest.
func (f *frame) add(first, rest tty.Style, write func(printer)) {
	var out strings.Builder
	write(printer{&out})
	for line := range strings.Lines(out.String()) {
		f.lines, f.styles = append(f.lines, strings.TrimSuffix(line, "\n")), append(f.styles, first)
		first = rest
	}
}

// render returns the lines, cropped to width and height. A height of 0 means unlimited.
func (f *frame) render(width, height int, color bool) (lines []string) {
	for i, line := range f.lines {
		if height > 0 && i == height {
			break
		}
		if line = tty.Truncate(line, width); color {
			line = f.styles[i].Apply(line)
		}
		lines = append(lines, line)
	}
	return lines
}

// frame lays out the screen. before is the previous snapshot, or nil.
func (sn *snapshot) frame(before *snapshot, busiest []console.TopicRow) *frame {
	f, s := &frame{}, &sn.status
	health := healthStyle(s.Problems)
	if sn.fetchError != "" {
		health = "" // no longer known
		f.add(tty.Red, tty.Red, func(w printer) {
			w.line("", "NOT REACHABLE, last seen %s", sn.time.Format(time.TimeOnly))
			w.line("", "%s", sn.fetchError)
		})
	}
	f.add(tty.Bold, health, func(w printer) { w.header(sn.url, s) })
	f.add("", "", func(w printer) {
		w.line("in", "%s", sn.rate(before, func(t *console.TopicTotals) (int64, int64) { return t.MessagesIn, t.BytesIn }))
		w.line("out", "%s", sn.rate(before, func(t *console.TopicTotals) (int64, int64) { return t.MessagesOut, t.BytesOut }))
		w.connections(s.Clients, s.Topics)
	})
	f.add(diskStyle(&s.Disk), tty.Red, func(w printer) { w.disk(s.Disk) })
	if up := s.Sections.Uplink; up != nil {
		f.add(uplinkStyle(up.State), "", func(w printer) {
			w.uplinkSummary(up)
			if up.State != api.Off && before != nil && before.status.Sections.Uplink != nil {
				w.line("", "forwarding %.1f messages/s", sn.perSecond(before, up.Sent-before.status.Sections.Uplink.Sent))
			}
			for _, text := range describeDataCap(&up.DataCap) {
				w.line("", "%s", text)
			}
		})
	}
	f.add("", "", func(w printer) {
		w.line("backlog", "%s in %s", units.HumanBytes(s.Topics.BacklogBytes), units.Count(len(s.Topics.Largest)+s.Topics.Omitted, "topic"))
	})
	if len(busiest) > 0 {
		f.add(tty.Bold, "", func(w printer) { tty.Table(w, "", busiestRows(busiest)) })
	}
	if len(s.Topics.Lags) > 0 {
		f.add(tty.Bold, "", func(w printer) { tty.Table(w, "", sn.lagRows(before)) })
	}
	return f
}

func healthStyle(problems edge.Problems) tty.Style {
	style := tty.Green
	for _, p := range problems {
		switch p.Severity {
		case edge.SeverityError, edge.SeverityCritical:
			return tty.Red
		case edge.SeverityWarning:
			style = tty.Yellow
		}
	}
	return style
}

func diskStyle(d *console.DiskStatus) tty.Style {
	switch {
	case d.Failure != "" || d.Quota > 0 && d.LiveBytes >= d.Quota/100*95:
		return tty.Red
	case d.Quota > 0 && d.LiveBytes >= d.Quota/100*80:
		return tty.Yellow
	}
	return ""
}

func uplinkStyle(state api.State) tty.Style {
	switch state {
	case api.Off:
		return ""
	case api.Idle, api.Connected:
		return tty.Green
	case api.BackingOff, api.Refused:
		return tty.Red
	}
	return tty.Yellow
}

func busiestRows(topics []console.TopicRow) [][]string {
	rows := [][]string{{"IN/S", "OUT/S", "BACKLOG", "CLOUD", "TOPIC"}}
	for i := range topics {
		t := &topics[i]
		rows = append(rows, []string{fmt.Sprintf("%.1f", t.RateIn), fmt.Sprintf("%.1f", t.RateOut), fmt.Sprint(t.BacklogMessages), string(t.Cloud), manage.ShortName(t.Name)})
	}
	return rows
}

// perSecond returns the rate of a counter that grew by delta since an earlier snapshot. Counters
// shrink when the broker restarts.
func (sn *snapshot) perSecond(before *snapshot, delta int64) float64 {
	return float64(max(delta, 0)) / sn.time.Sub(before.time).Seconds()
}

// rate formats the rate since the previous snapshot, or the totals if there is none.
func (sn *snapshot) rate(before *snapshot, of func(*console.TopicTotals) (messages, bytes int64)) string {
	messages, bytes := of(&sn.status.Topics)
	if before == nil || sn.time.Sub(before.time) <= 0 {
		return fmt.Sprintf("%d messages since start (%s)", messages, units.HumanBytes(bytes))
	}
	m, b := of(&before.status.Topics)
	return fmt.Sprintf("%.1f messages/s, %s/s", sn.perSecond(before, messages-m), units.HumanBytes(int64(sn.perSecond(before, bytes-b))))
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
			rate = fmt.Sprintf("%.1f", sn.perSecond(before, s.MessagesOut-was))
		}
		rows = append(rows, []string{
			fmt.Sprint(s.Backlog), units.HumanBytes(s.BacklogBytes), rate, fmt.Sprint(s.Consumers), tty.Truncate(s.Subscription, maxSubscriptionWidth),
			manage.ShortName(s.Topic),
		})
	}
	return rows
}
