package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"wayside/edge"
	"wayside/edge/admin"
)

const (
	statusTimeout = 10 * time.Second
	// maxStatus bounds the answer in bytes: a hundred named topics take a tenth of it.
	maxStatus = 4 << 20
)

type statusFlags struct {
	admin  string
	asJSON bool
}

func (m *Main) statusCommand() *cobra.Command {
	f := &statusFlags{}
	c := &cobra.Command{
		Use:   "status",
		Short: "Show health, topics, backlog, disk and uplink of a running broker",
		Long:  "Exit status 0: healthy, 1: degraded, 3: not reachable.",
		Args:  onlyFlags,
	}
	c.Flags().StringVar(&f.admin, "admin", "http://127.0.0.1:8080", "`URL` of the broker's admin listener")
	c.Flags().BoolVar(&f.asJSON, "json", false, "print everything as JSON")
	c.RunE = func(c *cobra.Command, _ []string) error { return m.status(c.Context(), f) }
	c.AddCommand(m.acknowledgeCommand())
	return c
}

func (m *Main) acknowledgeCommand() *cobra.Command {
	c := &cobra.Command{
		Use:   "acknowledge",
		Short: "Clear past incidents, such as lost messages, from the broker's health",
		Long:  "Incidents degrade health until they are acknowledged, also across restarts. Ongoing problems and metric counters are not affected.",
		Args:  onlyFlags,
	}
	return m.uplinkLeaf(c, func(ctx context.Context, f *uplinkFlags, _ []string) error {
		var cleared edge.Problems
		if err := f.request(ctx, http.MethodPost, admin.AcknowledgePath, nil, &cleared); err != nil {
			return err
		}
		fmt.Fprintln(m.Stdout, count(len(cleared), "incident"), "acknowledged")
		screen{m.Stdout}.problems(cleared)
		return nil
	})
}

func (m *Main) status(ctx context.Context, f *statusFlags) error {
	url := withScheme(f.admin)
	ctx, cancel := m.untilSignal(ctx)
	defer cancel()
	raw, err := fetchStatus(ctx, url)
	if err != nil {
		return err
	}
	var s admin.Status
	if err := json.Unmarshal(raw, &s); err != nil {
		return failed(exitUnreachable, "no status of a Wayside", url, err.Error())
	}
	w := screen{m.Stdout}
	if f.asJSON {
		fmt.Fprintln(m.Stdout, strings.TrimSpace(string(raw)))
		w.Writer = io.Discard
	}
	w.show(url, &s)
	w.uplink(s.Sections["uplink"])
	if !s.Healthy {
		return failed(exitFailed, "broker is degraded", url, strings.Join(s.Reasons, "; "))
	}
	return nil
}

// withScheme completes HOST:PORT.
func withScheme(url string) string {
	if strings.Contains(url, "://") {
		return url
	}
	return "http://" + url
}

func fetchStatus(ctx context.Context, url string) ([]byte, error) {
	ctx, cancel := context.WithTimeout(ctx, statusTimeout)
	defer cancel()
	status, raw, err := askAdmin(ctx, url, http.MethodGet, admin.StatusPath, nil)
	if err == nil && status != http.StatusOK {
		err = noWayside(url, status)
	}
	return raw, err
}

func noWayside(url string, status int) error {
	return failed(exitUnreachable, "no Wayside answers", url, fmt.Sprintf("it said %d %s", status, http.StatusText(status)))
}

// askAdmin sends one request to an admin listener.
func askAdmin(ctx context.Context, url, method, path string, body io.Reader) (status int, raw []byte, err error) {
	request, err := http.NewRequestWithContext(ctx, method, url, body)
	if err != nil || request.URL.Host == "" || !strings.HasPrefix(request.URL.Scheme, "http") {
		return 0, nil, failed(exitUsage, "wrong usage", "--admin "+url, "write http://HOST:PORT")
	}
	path, query, _ := strings.Cut(path, "?")
	request.URL.Path, request.URL.RawQuery = strings.TrimSuffix(request.URL.Path, "/")+path, query
	by := proofIn(ctx)
	token, err := by.read()
	if err != nil {
		return 0, nil, err
	}
	if token != "" {
		request.Header.Set("Authorization", "Bearer "+token)
	}
	trust, err := by.trust()
	if err != nil {
		return 0, nil, err
	}
	transport := &http.Transport{DisableKeepAlives: true, TLSClientConfig: trust}
	response, err := (&http.Client{Transport: transport}).Do(request)
	if err != nil {
		return 0, nil, failed(exitUnreachable, "broker not reachable", url, fmt.Sprintf("%v; is it running, and is this its listen.admin?", rootCause(err)))
	}
	defer response.Body.Close()
	raw, err = io.ReadAll(io.LimitReader(response.Body, maxStatus+1))
	if err == nil && len(raw) > maxStatus {
		err = errors.New("the answer is too long")
	}
	if err != nil {
		return 0, nil, failed(exitUnreachable, "no status of a Wayside", url, err.Error())
	}
	if response.StatusCode == http.StatusUnauthorized || response.StatusCode == http.StatusForbidden {
		return 0, nil, failed(exitFailed, "not let in by the broker", url, fmt.Sprintf("it said %s; name a file with a superuser's token by --token-file", response.Status))
	}
	return response.StatusCode, raw, nil
}

// screen lays a status out for people.
type screen struct{ io.Writer }

func (w screen) line(name, format string, args ...any) {
	fmt.Fprintf(w, "%-9s%s\n", name, escape(fmt.Sprintf(format, args...)))
}

// head says who answers and whether all is well.
func (w screen) head(url string, s *admin.Status) {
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

func (w screen) problems(problems edge.Problems) {
	for _, p := range problems {
		w.line("", "%s %s: %s", strings.ToUpper(string(p.Severity)), p.Code, p.Message)
	}
}

func (w screen) clients(t admin.TopicSummary) {
	clients := ""
	if t.Clients >= 0 {
		clients = count(t.Clients, "connection") + ", "
	}
	w.line("clients", "%s%s, %s", clients, count(t.Producers, "producer"), count(t.Consumers, "consumer"))
}

func (w screen) show(url string, s *admin.Status) {
	w.head(url, s)
	t := s.Topics
	w.line("topics", "%s, %d open, %s", count(t.Count, "topic"), t.Open, count(t.Subscriptions, "subscription"))
	w.clients(t)
	w.line("rates", "%.1f messages a second in, %.1f out", t.RateIn, t.RateOut)
	w.backlog(t)
	w.disk(s.Disk)
	w.line("memory", "%s heap, %s stacks", roughSize(int64(s.Memory.Heap)), roughSize(int64(s.Memory.Stacks)))
	if n := s.Memory.EvictedProducerNames; n > 0 {
		w.line("", "%s evicted from deduplication", count(int(n), "unused producer name"))
	}
	w.data(s.Sections["data"])
}

func (w screen) data(raw json.RawMessage) {
	var d dataReport
	if raw == nil || json.Unmarshal(raw, &d) != nil {
		return
	}
	w.line("data", "%s on %s, %s free", d.Path, d.FileSystem, roughSize(d.Free))
	for _, warning := range d.Warnings {
		w.line("", "WARNING: %s", warning)
	}
	if d.PerDay > 0 {
		w.line("flash", "%s", d.flashLife())
	}
}

func (w screen) backlog(t admin.TopicSummary) {
	w.line("backlog", "%s", roughSize(t.BacklogBytes))
	for _, topic := range t.Largest {
		w.line("", "%10s  %s, %s", roughSize(topic.BacklogBytes), topic.Name, count(topic.Subscriptions, "subscription"))
	}
	if t.Left > 0 {
		w.line("", "and %s more", count(t.Left, "topic"))
	}
}

func (w screen) disk(d admin.DiskSummary) {
	quota := ""
	if d.Quota > 0 {
		quota = fmt.Sprintf(" of %s quota (%.0f %%)", roughSize(d.Quota), 100*float64(d.LiveBytes)/float64(d.Quota))
	}
	w.line("disk", "%s not acknowledged%s, files take %s", roughSize(d.LiveBytes), quota, roughSize(d.FileBytes))
	for _, loss := range d.LostByTopic {
		w.line("", "%s of %s lost to storage damage", count(loss.Messages, "message"), loss.Topic)
	}
}

// count writes "1 topic", "2 topics" and "2 entries".
func count[N int | int64](n N, noun string) string {
	if n == 1 {
		return "1 " + noun
	}
	if stem, ok := strings.CutSuffix(noun, "ry"); ok {
		noun = stem + "rie"
	}
	return fmt.Sprintf("%d %ss", n, noun)
}
