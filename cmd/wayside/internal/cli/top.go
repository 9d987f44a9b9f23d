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
	"wayside/edge/admin"
)

// topEvery is between two screens, more on a line that takes longer for one.
const topEvery = time.Second

func (m *Main) topCommand() *cobra.Command {
	screens := 0
	c := &cobra.Command{
		Use:   "top",
		Short: "Show rates, backlog, subscriptions, disk and uplink of a running broker, live",
		Long: "In a terminal q or Ctrl-C ends it, and only what has changed is sent, for slow lines. Elsewhere a screen is " +
			"printed every second.",
		Args: onlyFlags,
	}
	c.Flags().IntVarP(&screens, "count", "n", 0, "end after so many screens, 0 for never")
	return m.adminCommand(c, func(ctx context.Context, client *adminclient.Client, _ []string) error {
		if screens < 0 {
			return misused(c, "-n", "a count is not negative, ")
		}
		return m.top(ctx, client, screens)
	})
}

// top shows screens until somebody has seen enough. A broker that goes away is waited for, one
// that was never there is an error.
func (m *Main) top(ctx context.Context, client *adminclient.Client, screens int) (err error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	now, err := takeLook(ctx, client)
	if err != nil {
		return err
	}
	t, err := tty.OpenScreen(m.Stdin, m.Stdout, cancel)
	if err != nil {
		return exit.New(exit.Failure, "cannot use the terminal", "standard input", err.Error())
	}
	defer func() { err = errors.Join(err, t.Close()) }()
	var before *look
	for n := 1; ; n++ {
		width, height := t.Size()
		if err := t.Draw(now.lines(before, width, height)); err != nil {
			return exit.New(exit.Failure, "cannot write", "standard output", exit.OSReason(err))
		}
		if n == screens {
			return nil
		}
		pause(ctx, topEvery)
		next, err := takeLook(ctx, client)
		switch {
		case ctx.Err() != nil:
			return nil
		case err != nil:
			now.gone = strings.TrimSpace(err.Error())
		default:
			before, now = now, next
		}
	}
}

// look is a status with the time at which it was taken.
type look struct {
	url  string
	at   time.Time
	s    admin.Status
	gone string // why there is no newer one
}

func takeLook(ctx context.Context, client *adminclient.Client) (*look, error) {
	raw, err := client.Status(ctx)
	if err != nil {
		return nil, err
	}
	l := &look{url: client.URL, at: time.Now()}
	if err := json.Unmarshal(raw, &l.s); err != nil {
		return nil, exit.New(exit.Unreachable, "no status of a Wayside", client.URL, err.Error())
	}
	return l, nil
}

// lines are a screen of so many columns and lines; a height of 0 has room for all.
func (l *look) lines(before *look, width, height int) []string {
	var out bytes.Buffer
	w := screen{&out}
	if l.gone != "" {
		w.line("", "NOT REACHABLE, last seen %s", l.at.Format(time.TimeOnly))
		w.line("", "%s", l.gone)
	}
	w.head(l.url, &l.s)
	w.line("in", "%s", l.rate(before, func(t *admin.TopicSummary) (int64, int64) { return t.MessagesIn, t.BytesIn }))
	w.line("out", "%s", l.rate(before, func(t *admin.TopicSummary) (int64, int64) { return t.MessagesOut, t.BytesOut }))
	w.clients(l.s.Topics)
	w.disk(l.s.Disk)
	if up := l.s.Sections.Uplink; up != nil {
		w.uplinkHead(up)
		for _, text := range tariffTexts(&up.DataCap) {
			w.line("", "%s", text)
		}
	}
	w.line("backlog", "%s in %s", units.HumanBytes(l.s.Topics.BacklogBytes), units.Count(len(l.s.Topics.Largest)+l.s.Topics.Left, "topic"))
	if len(l.s.Topics.Lags) > 0 {
		tty.Table(w, "", l.lagRows(before))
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

// rate is what was counted since the look before, per second.
func (l *look) rate(before *look, of func(*admin.TopicSummary) (messages, bytes int64)) string {
	messages, bytes := of(&l.s.Topics)
	if before == nil || l.at.Sub(before.at) <= 0 {
		return fmt.Sprintf("%d messages since the start (%s)", messages, units.HumanBytes(bytes))
	}
	seconds := l.at.Sub(before.at).Seconds()
	m, b := of(&before.s.Topics)
	// After a restart of the broker they begin anew.
	return fmt.Sprintf("%.1f messages/s, %s/s", max(float64(messages-m), 0)/seconds, units.HumanBytes(int64(max(float64(bytes-b), 0)/seconds)))
}

// longestName is what the table has room for before the topic's name.
const longestName = 28

func (l *look) lagRows(before *look) [][]string {
	out := map[[2]string]int64{}
	if before != nil {
		for _, s := range before.s.Topics.Lags {
			out[[2]string{s.Topic, s.Subscription}] = s.MessagesOut
		}
	}
	rows := [][]string{{"LAG", "BYTES", "OUT/S", "CONSUMERS", "SUBSCRIPTION", "TOPIC"}}
	for _, s := range l.s.Topics.Lags {
		rate := "-"
		if was, known := out[[2]string{s.Topic, s.Subscription}]; known && s.MessagesOut > was {
			rate = fmt.Sprintf("%.1f", float64(s.MessagesOut-was)/l.at.Sub(before.at).Seconds())
		}
		rows = append(rows, []string{
			fmt.Sprint(s.Backlog), units.HumanBytes(s.BacklogBytes), rate, fmt.Sprint(s.Consumers), tty.Truncate(s.Subscription, longestName),
			strings.TrimPrefix(strings.TrimPrefix(s.Topic, "persistent://"), "public/default/"),
		})
	}
	return rows
}
