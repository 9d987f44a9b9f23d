package cli

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"math"
	"net/http"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"wayside/cmd/wayside/internal/adminclient"
	"wayside/cmd/wayside/internal/exit"
	"wayside/cmd/wayside/internal/manage"
	"wayside/cmd/wayside/internal/tty"
	"wayside/edge"
	"wayside/edge/admin/console"
	"wayside/edge/admin/health"
	"wayside/edge/admin/history"
	kafkaapi "wayside/edge/frontend/kafka/api"
	mqttapi "wayside/edge/frontend/mqtt/api"
	"wayside/edge/units"
)

func (a *App) statusCommand() *cobra.Command {
	c := &cobra.Command{
		Use:     "status",
		Short:   "Show health, topics, backlog, disk, MQTT, Kafka, rules and uplink of a running broker",
		Long:    "Exit status: 0 healthy, 1 degraded, 3 broker unreachable.",
		Example: "  wayside status\n  wayside status --admin pump-7:8080 --token-file ops.token --json",
		Args:    noArgs,
	}
	asJSON := c.Flags().Bool("json", false, "print the full status as JSON")
	c.AddCommand(a.acknowledgeCommand())
	return a.adminCommand(c, func(ctx context.Context, client *adminclient.Client, _ []string) error {
		return a.status(ctx, client, *asJSON)
	})
}

func (a *App) acknowledgeCommand() *cobra.Command {
	c := &cobra.Command{
		Use:     "acknowledge",
		Short:   "Clear past incidents, such as lost messages, from the broker's health",
		Long:    "Incidents degrade health until they are acknowledged, also across restarts. Ongoing problems and metric counters are not affected.",
		Example: "  wayside status acknowledge",
		Args:    noArgs,
	}
	asJSON := jsonFlag(c)
	return a.adminCommand(c, func(ctx context.Context, client *adminclient.Client, _ []string) error {
		var cleared edge.Problems
		if err := client.Call(ctx, http.MethodPost, health.AcknowledgePath, nil, &cleared); err != nil {
			return err
		}
		if *asJSON {
			return a.printJSON(append(edge.Problems{}, cleared...))
		}
		fmt.Fprintln(a.Stdout, units.Count(len(cleared), "incident"), "acknowledged")
		printer{a.Stdout}.problems(cleared)
		return nil
	})
}

func (a *App) status(ctx context.Context, client *adminclient.Client, asJSON bool) error {
	url := client.URL
	raw, err := client.Status(ctx)
	if err != nil {
		return err
	}
	var s console.Status
	if err := json.Unmarshal(raw, &s); err != nil {
		return exit.New(exit.Unreachable, "invalid status response", url, err.Error())
	}
	w := printer{a.Stdout}
	if asJSON {
		fmt.Fprintln(a.Stdout, strings.TrimSpace(string(raw)))
		w.Writer = io.Discard
	}
	w.status(url, &s)
	mqtt, mqttErr := console.Section[mqttapi.Status](s.Sections, "mqtt")
	kafka, kafkaErr := console.Section[kafkaapi.Status](s.Sections, "kafka")
	rules, rulesErr := rulesOf(&s)
	if err := errors.Join(mqttErr, kafkaErr, rulesErr); err != nil {
		return err
	}
	w.mqtt(mqtt)
	w.kafka(kafka)
	w.rules(rules)
	w.uplink(s.Sections.Uplink)
	if !s.Healthy {
		e := exit.New(exit.Failure, errDegraded.Error(), url, strings.Join(s.Reasons, "; "))
		e.Cause = errDegraded
		return e
	}
	return nil
}

// errDegraded is the cause of the error with which status reports an unhealthy broker.
var errDegraded = errors.New("broker is degraded")

// printer formats a status as text.
type printer struct{ io.Writer }

func (p printer) line(name, format string, args ...any) {
	fmt.Fprintf(p, "%-9s%s\n", name, tty.Escape(fmt.Sprintf(format, args...)))
}

// header prints the broker's version, address and health.
func (p printer) header(url string, s *console.Status) {
	p.line("wayside", "%s at %s, up %v", s.Version, url, time.Duration(s.UptimeSeconds)*time.Second)
	if s.Healthy {
		p.line("health", "healthy")
	} else {
		p.line("health", "DEGRADED")
	}
	p.problems(s.Problems)
	if slices.ContainsFunc(s.Problems, func(item edge.Problem) bool { return item.Count > 0 }) {
		p.line("", "clear past incidents with: wayside status acknowledge")
	}
}

func (p printer) problems(problems edge.Problems) {
	for _, item := range problems {
		p.line("", "%s %s: %s", strings.ToUpper(string(item.Severity)), item.Code, item.Message)
	}
}

func (p printer) status(url string, s *console.Status) {
	p.header(url, s)
	t := s.Topics
	p.line("topics", "%s, %d open, %s", units.Count(t.Count, "topic"), t.Open, units.Count(t.Subscriptions, "subscription"))
	p.connections(s.Clients, t)
	if h, _ := console.Section[console.HTTPStatus](s.Sections, "http"); h != nil {
		p.line("http", "%s, %s published, %s", units.Count(h.Connections, "connection"), units.Count(h.Messages, "message"), units.Count(h.Failures, "failed request"))
	}
	if w, _ := console.Section[console.WebSocketStatus](s.Sections, "websocket"); w != nil {
		p.line("ws", "%s, %s, %s, %d closed after an error", units.Count(w.Producers, "producer"), units.Count(w.Consumers, "consumer"), units.Count(w.Readers, "reader"), w.Dropped)
	}
	p.line("rates", "%.1f msg/s in, %.1f msg/s out", t.RateIn, t.RateOut)
	if t.SilentKeys > 0 {
		p.line("", "%s; see wayside topics list", units.Count(t.SilentKeys, "silent key"))
	}
	p.backlog(t)
	p.disk(s.Disk)
	p.forecast(s.Forecast)
	p.line("memory", "%s heap, %s stacks", units.HumanBytes(int64(s.Memory.Heap)), units.HumanBytes(int64(s.Memory.Stacks)))
	if n := s.Memory.EvictedProducerNames; n > 0 {
		p.line("", "%s evicted from deduplication", units.Count(int(n), "unused producer name"))
	}
	p.dataDir(s.Sections.Data)
}

// shownGroups is the number of Kafka groups in the status.
const shownGroups = 5

// kafka prints the Kafka section of the status, if there is one.
func (p printer) kafka(s *kafkaapi.Status) {
	if s == nil {
		return
	}
	p.line("kafka", "%s, %s", units.Count(s.Connections, "connection"), units.Count(len(s.Groups), "group"))
	p.line("", "%s received (%s), %d sent (%s)", units.Count(s.RecordsIn, "record"), units.HumanBytes(s.BytesIn), s.RecordsOut, units.HumanBytes(s.BytesOut))
	if s.Refused+s.Malformed+s.Duplicates > 0 {
		p.line("", "%d refused, %d malformed, %s", s.Refused, s.Malformed, units.Count(s.Duplicates, "duplicate"))
	}
	if len(s.Groups) > 0 {
		slices.SortStableFunc(s.Groups, func(a, b kafkaapi.Group) int { return cmp.Compare(b.Lag(), a.Lag()) })
		manage.PrintKafkaGroups(p, strings.Repeat(" ", 9), s.Groups[:min(len(s.Groups), shownGroups)])
	}
	if more := len(s.Groups) - shownGroups; more > 0 {
		p.line("", "%s omitted; see wayside clients groups", units.Count(more, "group"))
	}
}

func (p printer) dataDir(d *console.DataDirStatus) {
	if d == nil {
		return
	}
	p.line("data", "%s on %s, %s free", d.Path, d.FileSystem, units.HumanBytes(d.Free))
	for _, warning := range d.Warnings {
		p.line("", "WARNING: %s", warning)
	}
	if d.PerDay > 0 {
		p.line("flash", "%s", describeFlashLife(d))
	}
}

func (p printer) backlog(t console.TopicTotals) {
	p.line("backlog", "%s", units.HumanBytes(t.BacklogBytes))
	for _, topic := range t.Largest {
		messages := units.Count(topic.BacklogMessages, "message")
		if topic.BacklogEstimated {
			messages = "about " + messages
		}
		p.line("", "%10s  %s, %s, %s", units.HumanBytes(topic.BacklogBytes), topic.Name, units.Count(topic.Subscriptions, "subscription"), messages)
	}
	if t.Omitted > 0 {
		p.line("", "%s omitted", units.Count(t.Omitted, "topic"))
	}
}

func (p printer) disk(d console.DiskStatus) {
	quota := ""
	if d.Quota > 0 {
		quota = fmt.Sprintf(" of %s quota (%.0f%%)", units.HumanBytes(d.Quota), 100*float64(d.LiveBytes)/float64(d.Quota))
	}
	p.line("disk", "%s unacknowledged%s, %s on disk", units.HumanBytes(d.LiveBytes), quota, units.HumanBytes(d.FileBytes))
	for _, loss := range d.LostByTopic {
		p.line("", "%s of %s lost to storage damage", units.Count(loss.Messages, "message"), loss.Topic)
	}
}

func (p printer) forecast(f history.Forecast) {
	limit := map[history.Limit]string{history.LimitQuota: "storage.quota", history.LimitFile: "storage.file_limit", history.LimitDisk: "the disk"}[f.LimitedBy]
	room := fmt.Sprintf("%s left, limited by %s", units.HumanBytes(f.FreeBytes), limit)
	switch {
	case limit == "": // an older broker
	case f.FreeBytes == 0:
		p.line("buffer", "FULL, limited by %s", limit)
	case f.SecondsUntilFull != nil:
		p.line("buffer", "full in %s at %s/s; %s", roughDuration(*f.SecondsUntilFull), units.HumanBytes(int64(math.Ceil(f.Growth))), room)
	case f.OfflineSeconds != nil:
		p.line("buffer", "not growing, would last %s offline; %s", roughDuration(*f.OfflineSeconds), room)
	default:
		p.line("buffer", "not growing; %s", room)
	}
}

// roughDuration formats an estimate in its largest unit that has at least two.
func roughDuration(seconds int64) string {
	const minute, hour, day, year = 60, 3600, 86400, 365 * 86400
	switch {
	case seconds > year:
		return "over a year"
	case seconds >= 2*day:
		return units.Count(seconds/day, "day")
	case seconds >= 2*hour:
		return units.Count(seconds/hour, "hour")
	case seconds >= 2*minute:
		return units.Count(seconds/minute, "minute")
	}
	return units.Count(seconds, "second")
}

func describeFlashLife(d *console.DataDirStatus) string {
	lifetime := fmt.Sprintf("%.1f years", d.Years)
	if d.Years >= 20 {
		lifetime = "over 20 years"
	}
	return fmt.Sprintf("%s written per day by all processes; a device rated for %s lasts %s", units.HumanBytes(d.PerDay), units.HumanBytes(d.Endurance), lifetime)
}
