package clock_test

import (
	"testing"
	"time"

	"wayside/edge"
)

// step moves the wall clock forward, and lets the monitor notice.
func (m *machine) step(by time.Duration) {
	m.behind -= by
	m.Check()
}

func (m *machine) wantReceivedAt(when string, meta *edge.EntryMetadata, want int64) {
	m.t.Helper()
	if got := m.ReceivedAt(meta); got != want {
		m.t.Errorf("%s: the receive time is off by %d ms", when, got-want)
	}
}

// The two clocks are read one after the other and rounded, so their difference varies by a millisecond.
func TestEntryKeepsItsStampedTime(t *testing.T) {
	for _, by := range []time.Duration{time.Millisecond, -time.Millisecond, 2 * time.Second, -2 * time.Second} {
		withMachine(t, func(t *testing.T, m *machine) {
			m.synchronize()
			before := m.receive()
			m.step(by)
			after := m.receive()

			check := func(when string) {
				m.wantReceivedAt(when, before, before.ReceiveTime)
				m.wantReceivedAt(when, after, after.ReceiveTime)
			}

			check("after a step of " + by.String())
			m.restart()
			m.Check()
			check("after a restart")
			m.cutPower()
			check("after a power cut")
		})
	}
}

func TestCorrectedEntryKeepsItsTime(t *testing.T) {
	withMachine(t, func(t *testing.T, m *machine) {
		meta := m.receive()
		want := time.Now().UnixMilli()
		m.synchronize()
		m.wantReceivedAt("after NTP", meta, want)

		m.step(time.Millisecond)
		m.wantReceivedAt("after another check", meta, want)

		m.behind -= time.Second
		m.restart()
		m.Check()
		m.wantReceivedAt("after a restart", meta, want)

		m.cutPower()
		m.wantReceivedAt("after a power cut", meta, want)
	})
}

func TestSmallStepsAddUpToACorrectionThatIsSavedAtOnce(t *testing.T) {
	for name, between := range map[string]func(*machine){"running": func(*machine) {}, "restarts": (*machine).restart} {
		t.Run(name, func(t *testing.T) {
			withMachine(t, func(t *testing.T, m *machine) {
				m.synchronize()
				m.restart()
				meta := m.receive()

				for _, correction := range []int64{0, 0, 2700, 2700} {
					between(m)
					time.Sleep(time.Second)
					m.step(900 * time.Millisecond)
					m.wantReceivedAt("after a small step", meta, meta.ReceiveTime+correction)
				}

				if steps := m.Status().Steps; steps != 0 {
					t.Errorf("%d steps are reported", steps)
				}

				m.cutPower()
				m.wantReceivedAt("after a power cut", meta, meta.ReceiveTime+2700)
			})
		})
	}
}
