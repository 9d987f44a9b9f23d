package clock_test

import (
	"encoding/binary"
	"log/slog"
	"testing"
	"testing/synctest"
	"time"

	"wayside/edge"
	"wayside/edge/clock"
	"wayside/edge/edgetest"
)

// machine has no real-time clock. Its broker is only ever killed.
type machine struct {
	*clock.Monitor
	t      *testing.T
	store  edge.KV
	boot   uint64
	booted time.Time
	behind time.Duration
	hasNTP bool
	mode   clock.Mode

	seesNoRTC bool // the broker can tell that it has none
}

func withMachine(t *testing.T, test func(*testing.T, *machine)) {
	synctest.Test(t, func(t *testing.T) {
		store := edgetest.NewMemStore()
		defer store.Close()

		m := &machine{t: t, store: store}
		m.cutPower()
		test(t, m)
	})
}

func (m *machine) restart() {
	synctest.Wait()

	var err error
	m.Monitor, err = clock.Load(m.store, clock.Config{
		Now:          func() time.Time { return time.Now().Add(-m.behind) },
		SinceBoot:    func() time.Duration { return time.Since(m.booted) },
		Synchronized: func() bool { return m.hasNTP },
		Mode:         m.mode,
		Boot:         m.boot,
		Logger:       slog.New(slog.DiscardHandler),

		LacksHardwareTime: m.seesNoRTC,
	})
	if err != nil {
		m.t.Fatal(err)
	}
}

func (m *machine) cutPower() {
	time.Sleep(3 * time.Hour)
	m.behind += 3 * time.Hour
	m.hasNTP = false
	m.boot++
	m.booted = time.Now().Add(-time.Second)
	m.restart()
}

func (m *machine) synchronize() {
	m.behind = 0
	m.hasNTP = true
	m.Check()
}

func (m *machine) isUnverified(meta *edge.EntryMetadata) bool { return m.IsUnverified(meta.Received()) }

// marksOwnEventTime reports whether an event time that the producer has read from the gateway's clock is marked.
func (m *machine) marksOwnEventTime(meta *edge.EntryMetadata) bool {
	_, unverified := m.EventTime(clock.OriginOf(meta, meta.ReceiveTime))
	return unverified
}

func (m *machine) receive() *edge.EntryMetadata {
	var meta edge.EntryMetadata
	m.Stamp(&meta)

	return &meta
}

func TestRestartsDoNotProlongTheWaitForNTP(t *testing.T) {
	for name, interrupt := range map[string]func(*machine){"kill": (*machine).restart, "cut": (*machine).cutPower} {
		t.Run(name, func(t *testing.T) {
			withMachine(t, func(t *testing.T, m *machine) {
				m.synchronize()
				m.cutPower()
				time.Sleep(time.Hour) // an outage does not count

				for minute := range 12 {
					m.NetworkReached()
					if s := m.Status(); s.Waiting != (minute < 10) || s.Overdue == s.Waiting {
						t.Fatalf("after %d minutes: %+v", minute, s)
					}

					time.Sleep(time.Minute)
					m.Check()
					interrupt(m)
				}

				m.synchronize()
				m.cutPower()
				m.NetworkReached()
				if !m.Status().Waiting {
					t.Error("NTP has not renewed the wait")
				}
			})
		})
	}
}

func TestOnlyABootWithoutNTPStaysUnverified(t *testing.T) {
	withMachine(t, func(t *testing.T, m *machine) {
		corrected := m.receive()
		m.synchronize()
		m.hasNTP = false // the kernel reports this after some hours offline
		m.restart()
		m.Check()

		m.cutPower()
		unsaved := m.receive()
		m.cutPower()
		saved := m.receive()
		m.Check()
		m.cutPower()
		trusted := m.receive()
		m.Trust()
		m.cutPower()
		m.synchronize()

		unverified := map[*edge.EntryMetadata]bool{corrected: false, unsaved: true, saved: true, trusted: false}
		for meta, want := range unverified {
			if got := m.isUnverified(meta); got != want {
				t.Errorf("IsUnverified of boot %d = %v", meta.Boot, got)
			}
		}
	})
}

func TestMachineWithoutNTPDoesNotWait(t *testing.T) {
	withMachine(t, func(t *testing.T, m *machine) {
		m.Trust()
		m.cutPower()
		m.NetworkReached()
		if s := m.Status(); s.Waiting || s.Unverified || m.isUnverified(m.receive()) {
			t.Errorf("the time is in doubt: %+v", s)
		}
	})
}

func (m *machine) setMode(mode clock.Mode) {
	m.mode = mode
	m.restart()
	synctest.Wait()
}

// rebootWithRTC is like cutPower, but the wall clock keeps running.
func (m *machine) rebootWithRTC() {
	m.behind = -3 * time.Hour
	m.cutPower()
}

func TestNewMachineThatNeedsNTPWaitsAndMarks(t *testing.T) {
	withMachine(t, func(t *testing.T, m *machine) {
		m.setMode(clock.ModeNTP)
		firstBoot := m.receive()
		m.NetworkReached()
		if s := m.Status(); !s.Waiting || !m.isUnverified(firstBoot) {
			t.Errorf("at the first start: %+v", s)
		}

		time.Sleep(10 * time.Minute)
		m.Check()
		m.cutPower()
		secondBoot := m.receive()
		m.NetworkReached()
		if s := m.Status(); s.Waiting || !s.Overdue {
			t.Errorf("after the wait and a power cut: %+v", s)
		}

		m.synchronize()
		if s := m.Status(); s.Unverified || !m.isUnverified(firstBoot) || m.isUnverified(secondBoot) {
			t.Errorf("after NTP: %+v", s)
		}
	})
}

func TestTrustedClockDoesNotWaitAlthoughItHadNTP(t *testing.T) {
	withMachine(t, func(t *testing.T, m *machine) {
		m.synchronize()
		m.mode = clock.ModeTrusted
		m.rebootWithRTC()
		shortBoot := m.receive() // it ends before the first check
		m.rebootWithRTC()
		m.NetworkReached()

		s := m.Status()
		if !s.Trusted || s.Waiting || s.Unverified || m.isUnverified(shortBoot) || m.isUnverified(m.receive()) {
			t.Errorf("the time is in doubt: %+v", s)
		}
	})
}

func TestTrustedClockIsWrongBehindTheLastKnownTime(t *testing.T) {
	testEmptyBattery(t, clock.ModeTrusted)
}

func TestClockThatNeverHadNTPIsWrongBehindTheLastKnownTime(t *testing.T) {
	testEmptyBattery(t, clock.ModeAuto)
}

func TestClockThatNeverHadNTPMarksOnlyTheTimesThatAStepLeavesWrong(t *testing.T) {
	withMachine(t, func(t *testing.T, m *machine) {
		shortBoot := m.receive() // it ends before the first check
		m.rebootWithRTC()
		beforeStep := m.receive()
		m.step(time.Hour)

		if m.marksOwnEventTime(shortBoot) || m.isUnverified(beforeStep) || m.marksOwnEventTime(m.receive()) {
			t.Error("a right time is marked")
		}

		if !m.marksOwnEventTime(beforeStep) {
			t.Error("an event time that is off by an hour is not marked")
		}
	})
}

func testEmptyBattery(t *testing.T, mode clock.Mode) {
	withMachine(t, func(t *testing.T, m *machine) {
		m.mode = mode
		m.rebootWithRTC()

		m.behind = 24 * time.Hour // the battery is empty
		m.cutPower()
		m.Check()
		neverSet := m.receive()
		if s := m.Status(); s.Trusted || !s.Lost {
			t.Errorf("a day behind: %+v", s)
		}

		m.cutPower()
		setLater := m.receive()
		m.step(m.behind)
		m.wantReceivedAt("after the clock was set", setLater, time.Now().UnixMilli())
		if m.Status().Lost || m.isUnverified(setLater) || !m.marksOwnEventTime(setLater) {
			t.Errorf("after the clock was set: %+v", m.Status())
		}

		if !m.isUnverified(neverSet) {
			t.Error("a time that cannot be corrected counts as verified")
		}
	})
}

func TestWithdrawnModeHasNoEffect(t *testing.T) {
	for mode, hadNTP := range map[clock.Mode]bool{clock.ModeNTP: false, clock.ModeTrusted: true} {
		withMachine(t, func(t *testing.T, m *machine) {
			m.setMode(mode)
			if hadNTP {
				m.synchronize()
			}

			m.cutPower()
			meta := m.receive()
			m.NetworkReached()
			time.Sleep(time.Hour)
			m.Check()

			m.setMode(clock.ModeAuto)
			m.NetworkReached()
			if s := m.Status(); s.Waiting != hadNTP || s.Overdue || m.isUnverified(meta) != hadNTP {
				t.Errorf("after the mode %s: %+v", mode, s)
			}
		})
	}
}

func TestBootWithoutARealTimeClockStaysUnverifiedOnceThereIsOne(t *testing.T) {
	for _, later := range []clock.Mode{clock.ModeAuto, clock.ModeTrusted} {
		withMachine(t, func(t *testing.T, m *machine) {
			m.seesNoRTC = true
			m.cutPower()
			confirmed := m.receive()
			m.Trust()

			m.cutPower()
			resumed := m.receive()
			m.Check()

			m.seesNoRTC = false // the driver is loaded, which need not set the wall clock
			m.restart()
			m.Check()
			if !m.isUnverified(resumed) {
				t.Errorf("%s: a restart has verified the time", later)
			}

			m.mode = later
			for range 2 {
				m.rebootWithRTC()
				if !m.isUnverified(resumed) || m.isUnverified(confirmed) || m.isUnverified(m.receive()) {
					t.Errorf("%s: the wrong boots are unverified in boot %d", later, m.boot)
				}
			}
		})
	}
}

func TestTrustedClockNeedsNoRealTimeClock(t *testing.T) {
	withMachine(t, func(t *testing.T, m *machine) {
		m.seesNoRTC = true // GPS sets the time
		m.rebootWithRTC()
		meta := m.receive()
		m.Check()

		m.setMode(clock.ModeTrusted)
		m.rebootWithRTC()
		if m.isUnverified(meta) || m.isUnverified(m.receive()) {
			t.Error("the time is in doubt")
		}
	})
}

func TestBootsOfAnEarlierBuildKeepTheirCorrection(t *testing.T) {
	withMachine(t, func(t *testing.T, m *machine) {
		state := binary.LittleEndian.AppendUint64(binary.AppendVarint(nil, 9000), 77)
		m.store.PutValue("catalog/times", binary.AppendVarint(state, 5000), func(error) {})
		m.restart()
		m.synchronize()
		m.restart()

		meta := &edge.EntryMetadata{Boot: 77, ReceiveMono: 1}
		if at := m.ReceivedAt(meta); at != 5001 || m.isUnverified(meta) {
			t.Errorf("received at %d, unverified: %v", at, m.isUnverified(meta))
		}
	})
}
