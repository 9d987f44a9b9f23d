package main

import (
	"context"
	"encoding/json"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"sync"
	"time"

	"wayside/cmd/wayside/internal/host"
	"wayside/cmd/wayside/internal/units"
	"wayside/edge"
)

// problems collects the health problems of every part of the process. Problems of the broker
// and the store are added in edge.Broker.Health, those of the uplink and the downlinks in
// uplink.Status.Problems, and all others here. docs/health.md lists the codes.
func (b *server) problems() edge.Problems {
	l := b.broker.Health()
	l = append(l, b.data.Problems()...)
	if clients := b.clients.Load(); clients != nil {
		l = append(l, clients.Problems()...)
	}
	for _, text := range b.doorway.Warnings() {
		l.Add("auth_credentials", edge.SeverityWarning, "%s", text)
	}
	if b.uplink == nil {
		return l
	}
	st := b.uplink.Status()
	l = append(l, st.Problems()...)
	for _, text := range b.uplinkCredentialWarnings(&st) {
		l.Add("uplink_credentials", edge.SeverityWarning, "%s", text)
	}
	for _, f := range st.OrphanedRoutes {
		l.Add("uplink_route_removed", edge.SeverityInfo, "%s", formerText(f))
	}
	return l
}

const (
	// incidentsKey is the store value that holds the unacknowledged incidents.
	incidentsKey = "cmd/incidents"
	// incidentSaveInterval bounds how long a new incident is only in memory, and how often the
	// store is written because of incidents.
	incidentSaveInterval = 15 * time.Second
	// minCheckInterval bounds the monitor's work while many topics change state.
	minCheckInterval = 500 * time.Millisecond
	// maxProblemMessage is the length in bytes at which a problem's message is truncated.
	maxProblemMessage = 1024
)

// incident is an unacknowledged incident as it is stored.
type incident struct {
	Code     string        `json:"code"`
	Severity edge.Severity `json:"severity"`
	Message  string        `json:"message"` // of the latest occurrence
	Unit     string        `json:"unit,omitempty"`
	Count    int64         `json:"count"`
	Last     time.Time     `json:"last"` // when the count was last seen to grow

	durable bool // not stored, because the source reports it again after a restart
}

func (n *incident) problem() edge.Problem {
	message := n.Message
	if n.Unit != "" {
		message = units.Count(n.Count, n.Unit) + " " + message
	}
	return edge.Problem{Code: n.Code, Severity: n.Severity, Count: n.Count, Message: fmt.Sprintf("%s (as of %s)", message, n.Last.UTC().Format(time.RFC3339))}
}

// healthMonitor turns the counters of incidents, which start at zero in every process, into
// problems that last until they are acknowledged, also across restarts. It implements
// admin.HealthSource.
type healthMonitor struct {
	collect func() edge.Problems
	values  edge.KV
	now     func() time.Time
	log     *slog.Logger

	saveMu sync.Mutex // serializes writes to the store, and guards saved
	saved  string     // the stored value

	mu        sync.Mutex       // held during collect, so that counters are seen in order
	counters  map[string]int64 // by code, as last collected
	incidents []incident
}

// startHealthMonitor loads the stored incidents and saves new ones until the server stops.
func (b *server) startHealthMonitor() error {
	m := &healthMonitor{collect: b.problems, values: b.store, now: time.Now, log: b.log}
	m.load()
	b.health = m
	ctx, cancel := context.WithCancel(context.Background())
	var running sync.WaitGroup
	running.Go(func() { m.run(ctx, b.uplinkChanged, &conditionLog{log: b.log, uplink: b.uplink}) })
	b.push("health monitor", func(context.Context) error {
		cancel()
		running.Wait()
		return nil
	})
	return nil
}

func (m *healthMonitor) load() {
	var err error
	if m.saved, err = host.LoadValue(m.values, incidentsKey); err == nil && m.saved != "" {
		err = json.Unmarshal([]byte(m.saved), &m.incidents)
	}
	if err != nil {
		m.log.Warn("failed to read the unacknowledged incidents of earlier runs", "err", err)
	}
	for i := range m.incidents {
		m.log.Warn("unacknowledged incident from an earlier run; clear it with wayside status acknowledge",
			"code", m.incidents[i].Code, "problem", m.incidents[i].problem().Message)
	}
}

// run checks health at once, periodically, after a signal on changed, and when ctx ends. Each check
// logs the conditions that have changed; all but those caused by a signal also save the incidents.
func (m *healthMonitor) run(ctx context.Context, changed <-chan struct{}, conditions *conditionLog) {
	ticker := time.NewTicker(incidentSaveInterval)
	defer ticker.Stop()
	for save := true; ; {
		stopping := ctx.Err() != nil
		conditions.update(m.Problems(), m.now())
		if save || stopping {
			if err := m.save(); err != nil { // the store logs its own failure
				m.log.Debug("failed to save incidents; retrying", "err", err)
			}
		}
		if stopping {
			return
		}
		select {
		case <-time.After(minCheckInterval):
		case <-ctx.Done():
		}
		select {
		case <-ticker.C:
			save = true
		case <-changed:
			save = false
		case <-ctx.Done():
		}
	}
}

// Problems implements admin.HealthSource.
func (m *healthMonitor) Problems() edge.Problems {
	m.mu.Lock()
	defer m.mu.Unlock()
	problems := m.updateLocked()
	for i := range m.incidents {
		problems = append(problems, m.incidents[i].problem())
	}
	return problems
}

// updateLocked adds the growth of each counter to its incident, and returns the conditions.
func (m *healthMonitor) updateLocked() (conditions edge.Problems) {
	counters := map[string]int64{}
	for _, p := range m.collect() {
		p.Message = singleLine(p.Message)
		if p.Count == 0 {
			conditions = append(conditions, p)
			continue
		}
		counters[p.Code] = p.Count
		growth := p.Count - m.counters[p.Code]
		if growth <= 0 { // a sum over topics shrinks when one is deleted
			continue
		}
		i := slices.IndexFunc(m.incidents, func(n incident) bool { return n.Code == p.Code })
		if i < 0 {
			i, m.incidents = len(m.incidents), append(m.incidents, incident{})
		}
		m.incidents[i] = incident{p.Code, p.Severity, p.Message, p.Unit, m.incidents[i].Count + growth, m.now(), p.Durable}
	}
	m.counters = counters
	return conditions
}

// singleLine joins the lines of a message and truncates it to maxProblemMessage.
func singleLine(message string) string {
	if len(message) > maxProblemMessage {
		message = strings.ToValidUTF8(message[:maxProblemMessage], "") + "..."
	}
	return strings.ReplaceAll(message, "\n", "; ")
}

// Acknowledge implements admin.HealthSource.
func (m *healthMonitor) Acknowledge(context.Context) (cleared edge.Problems, err error) {
	m.mu.Lock()
	m.updateLocked()
	for i := range m.incidents {
		cleared = append(cleared, m.incidents[i].problem())
	}
	m.incidents = nil
	m.mu.Unlock()
	for _, p := range cleared {
		m.log.Info("incident acknowledged", "code", p.Code, "problem", p.Message)
	}
	return cleared, m.save()
}

// save writes the incidents to the store if they have changed, and waits for the commit.
func (m *healthMonitor) save() error {
	m.saveMu.Lock()
	defer m.saveMu.Unlock()
	m.mu.Lock()
	incidents := slices.DeleteFunc(slices.Clone(m.incidents), func(n incident) bool { return n.durable })
	m.mu.Unlock()
	var value []byte
	var err error
	if len(incidents) > 0 {
		value, err = json.Marshal(incidents)
	}
	if err != nil || string(value) == m.saved {
		return err
	}
	if err := host.StoreValue(m.values, incidentsKey, string(value)); err != nil {
		return fmt.Errorf("save incidents: %w", err)
	}
	m.saved = string(value)
	return nil
}
