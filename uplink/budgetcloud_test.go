package uplink

import (
	"bytes"
	"context"
	"errors"
	"net"
	"net/url"
	"os"
	"path/filepath"
	"testing"
	"time"

	"wayside/uplink/internal/netlink/netnstest"
	"wayside/wire/wiretest"
)

// metered is a trial behind a link whose every byte is counted, on a clock that the test sets.
type metered struct {
	*trial
	link *netnstest.Namespace
	now  time.Time
	said int // bytes of the log that were read
}

func newMetered(t *testing.T, budget int64) *metered {
	service, address := os.Getenv("WAYSIDE_PULSAR"), os.Getenv("WAYSIDE_PULSAR_EDGE")
	if service == "" {
		t.Skip("WAYSIDE_PULSAR names no real Pulsar: scripts/e2e/uplink/run starts one")
	}
	u, err := url.Parse(service)
	if err != nil {
		t.Fatal(err)
	}
	m := &metered{link: netnstest.New(t)}
	cloud := &realPulsar{url: service}
	m.link.Do(func() error {
		cloud.proxy, err = wiretest.StartProxy(wiretest.ProxyOptions{Target: u.Host, Listen: address, Raw: true})
		return err
	})
	t.Cleanup(func() { cloud.proxy.Close() })
	m.trial = newTrial(t, cloud, extent{topics: 2, messages: 32_000, limit: 3 * time.Minute}, false)
	listener, err := net.Listen("tcp", m.config.Listen)
	if err != nil {
		t.Fatal(err)
	}
	defer listener.Close()
	if m.config.listener, err = listener.(*net.TCPListener).File(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { m.config.listener.Close() })
	m.config.Inherits, m.config.Budget = true, budget
	m.config.Clock = filepath.Join(t.TempDir(), "clock")
	return m
}

func (m *metered) set(now time.Time) {
	text, err := now.MarshalText()
	if err = errors.Join(err, os.WriteFile(m.config.Clock+"+", text, 0o600), os.Rename(m.config.Clock+"+", m.config.Clock)); err != nil {
		m.t.Fatal(err)
	}
	m.now = now
}

func (m *metered) live() { m.link.Do(func() error { m.revive(); return nil }) }

// pass lets the month go by, three days at a time, until the log says something; the last days
// wait for it.
func (m *metered) pass(ctx context.Context, word string) {
	m.t.Helper()
	for {
		text, err := os.ReadFile(m.log.Name())
		if err != nil {
			m.t.Fatal(err)
		}
		if i := bytes.Index(text[m.said:], []byte(word)); i >= 0 {
			m.said += i + len(word)
			return
		}
		if m.now.Day() < 26 {
			m.set(m.now.AddDate(0, 0, 3))
		}
		select {
		case <-time.After(100 * time.Millisecond):
		case <-ctx.Done():
			m.showLog()
			m.t.Fatalf("the log does not say %q", word)
		}
	}
}

// await waits until so much has gone over the wire.
func (m *metered) await(ctx context.Context, bytes int64) {
	for m.link.Transferred() < bytes {
		select {
		case <-time.After(5 * time.Millisecond):
		case <-ctx.Done():
			m.showLog()
			m.t.Fatalf("only %d bytes went over the wire, not %d", m.link.Transferred(), bytes)
		}
	}
}

// Months on a scaled clock: what the interface counted in each is at most the budget and
// within 3 % of it, through cuts too, and all is there once and in order in the end. A kill
// costs what may have been in flight, and a step of the stored bound.
func TestCloudBudget(t *testing.T) {
	const budget, usedUp = 4 << 20, "budget is used up"
	m := newMetered(t, budget)
	ctx, cancel := context.WithTimeout(context.Background(), m.extent.limit)
	defer cancel()
	m.holdAll(ctx)
	if err := m.cloud.proxy.SetMode(wiretest.Reset); err != nil {
		t.Fatal(err)
	}
	m.set(time.Date(2026, time.December, 1, 0, 0, 0, 0, time.UTC))
	m.live()
	if err := errors.Join(m.publish(ctx), m.life.stop(), m.cloud.proxy.SetMode(wiretest.Pass)); err != nil {
		t.Fatal(err)
	}
	for month := range 2 {
		before, least := m.link.Transferred(), int64(budget*97/100)
		m.set(time.Date(2027, time.January+time.Month(month), 1, 0, 0, 0, 0, time.UTC))
		if month == 0 {
			m.live()
			for cut := range int64(5) {
				m.await(ctx, before+budget*(cut+1)/8)
				m.cloud.proxy.ResetAll()
			}
		} else {
			m.await(ctx, before+budget/4)
			m.kill()
			m.live()
			least -= int64(m.extent.topics)*192<<10 + 100<<10
		}
		m.pass(ctx, usedUp)
		time.Sleep(300 * time.Millisecond) // for what comes in spite of it
		spent := m.link.Transferred() - before
		t.Logf("month %d: %d of %d bytes, %.2f %%", month+1, spent, budget, 100*float64(spent)/budget)
		if spent > budget || spent < least {
			t.Errorf("month %d: %d bytes went over the wire, the budget is %d", month+1, spent, budget)
		}
	}
	m.config.Budget = 0
	if err := m.life.stop(); err != nil {
		t.Error(err)
	}
	m.live()
	if cloud := m.compareAll(ctx, m.cloud.url, m.target); !cloud.clean() {
		m.showLog()
		t.Errorf("cloud: %v", &cloud)
	}
	if err := m.life.stop(); err != nil {
		t.Error(err)
	}
}
