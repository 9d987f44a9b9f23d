package cli

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"wayside/cmd/wayside/internal/adminclient"
	"wayside/cmd/wayside/internal/exit"
	"wayside/cmd/wayside/internal/tty"
	"wayside/cmd/wayside/internal/units"
	"wayside/edge"
	"wayside/edge/admin"
)

func (m *App) statusCommand() *cobra.Command {
	c := &cobra.Command{
		Use:   "status",
		Short: "Show health, topics, backlog, disk and uplink of a running broker",
		Long:  "Exit status 0: healthy, 1: degraded, 3: not reachable.",
		Args:  noArgs,
	}
	asJSON := c.Flags().Bool("json", false, "print everything as JSON")
	c.AddCommand(m.acknowledgeCommand())
	return m.adminCommand(c, func(ctx context.Context, client *adminclient.Client, _ []string) error {
		return m.status(ctx, client, *asJSON)
	})
}

func (m *App) acknowledgeCommand() *cobra.Command {
	c := &cobra.Command{
		Use:   "acknowledge",
		Short: "Clear past incidents, such as lost messages, from the broker's health",
		Long:  "Incidents degrade health until they are acknowledged, also across restarts. Ongoing problems and metric counters are not affected.",
		Args:  noArgs,
	}
	return m.adminCommand(c, func(ctx context.Context, client *adminclient.Client, _ []string) error {
		var cleared edge.Problems
		if err := client.Call(ctx, http.MethodPost, admin.AcknowledgePath, nil, &cleared); err != nil {
			return err
		}
		fmt.Fprintln(m.Stdout, units.Count(len(cleared), "incident"), "acknowledged")
		printer{m.Stdout}.problems(cleared)
		return nil
	})
}

func (m *App) status(ctx context.Context, client *adminclient.Client, asJSON bool) error {
	url := client.URL
	raw, err := client.Status(ctx)
	if err != nil {
		return err
	}
	var s admin.Status
	if err := json.Unmarshal(raw, &s); err != nil {
		return exit.New(exit.Unreachable, "no status of a Wayside", url, err.Error())
	}
	w := printer{m.Stdout}
	if asJSON {
		fmt.Fprintln(m.Stdout, strings.TrimSpace(string(raw)))
		w.Writer = io.Discard
	}
	w.status(url, &s)
	w.uplink(s.Sections.Uplink)
	if !s.Healthy {
		return exit.New(exit.Failure, "broker is degraded", url, strings.Join(s.Reasons, "; "))
	}
	return nil
}

// printer lays a status out for people.
type printer struct{ io.Writer }

func (w printer) line(name, format string, args ...any) {
	fmt.Fprintf(w, "%-9s%s\n", name, tty.Escape(fmt.Sprintf(format, args...)))
}

// header says who answers and whether all is well.
func (w printer) header(url string, s *admin.Status) {
	w.line("wayside", "%s at %s, up %v", s.Version, url, time.Duration(s.UptimeSeconds)*time.Second)
	if s.Healthy {
		w.line("health", "healthy")
	} else {
		w.line("health", "DEGRADED")
	}
	w.problems(s.Problems)
	if slices.ContainsFunc(s.Problems, func(p edge.Problem) bool { return p.Count > 0 }) {
		w.line("", "clear past incidents with: wayside status acknowledge")
	}
}

func (w printer) problems(problems edge.Problems) {
	for _, p := range problems {
		w.line("", "%s %s: %s", strings.ToUpper(string(p.Severity)), p.Code, p.Message)
	}
}

func (w printer) clients(t admin.TopicSummary) {
	clients := ""
	if t.Clients >= 0 {
		clients = units.Count(t.Clients, "connection") + ", "
	}
	w.line("clients", "%s%s, %s", clients, units.Count(t.Producers, "producer"), units.Count(t.Consumers, "consumer"))
}

func (w printer) status(url string, s *admin.Status) {
	w.header(url, s)
	t := s.Topics
	w.line("topics", "%s, %d open, %s", units.Count(t.Count, "topic"), t.Open, units.Count(t.Subscriptions, "subscription"))
	w.clients(t)
	w.line("rates", "%.1f messages a second in, %.1f out", t.RateIn, t.RateOut)
	w.backlog(t)
	w.disk(s.Disk)
	w.line("memory", "%s heap, %s stacks", units.HumanBytes(int64(s.Memory.Heap)), units.HumanBytes(int64(s.Memory.Stacks)))
	if n := s.Memory.EvictedProducerNames; n > 0 {
		w.line("", "%s evicted from deduplication", units.Count(int(n), "unused producer name"))
	}
	w.dataDir(s.Sections.Data)
}

func (w printer) dataDir(d *admin.DataDirStatus) {
	if d == nil {
		return
	}
	w.line("data", "%s on %s, %s free", d.Path, d.FileSystem, units.HumanBytes(d.Free))
	for _, warning := range d.Warnings {
		w.line("", "WARNING: %s", warning)
	}
	if d.PerDay > 0 {
		w.line("flash", "%s", describeFlashLife(d))
	}
}

func (w printer) backlog(t admin.TopicSummary) {
	w.line("backlog", "%s", units.HumanBytes(t.BacklogBytes))
	for _, topic := range t.Largest {
		w.line("", "%10s  %s, %s", units.HumanBytes(topic.BacklogBytes), topic.Name, units.Count(topic.Subscriptions, "subscription"))
	}
	if t.Left > 0 {
		w.line("", "and %s more", units.Count(t.Left, "topic"))
	}
}

func (w printer) disk(d admin.DiskSummary) {
	quota := ""
	if d.Quota > 0 {
		quota = fmt.Sprintf(" of %s quota (%.0f %%)", units.HumanBytes(d.Quota), 100*float64(d.LiveBytes)/float64(d.Quota))
	}
	w.line("disk", "%s not acknowledged%s, files take %s", units.HumanBytes(d.LiveBytes), quota, units.HumanBytes(d.FileBytes))
	for _, loss := range d.LostByTopic {
		w.line("", "%s of %s lost to storage damage", units.Count(loss.Messages, "message"), loss.Topic)
	}
}

func describeFlashLife(r *admin.DataDirStatus) string {
	lasts := fmt.Sprintf("%.1f years", r.Years)
	if r.Years >= 20 {
		lasts = "over 20 years"
	}
	return fmt.Sprintf("%s written a day by all programs: a card that bears %s lasts %s", units.HumanBytes(r.PerDay), units.HumanBytes(r.Endurance), lasts)
}
