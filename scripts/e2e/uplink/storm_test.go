package uplink

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"wayside/scripts/e2e/harness"
	"wayside/wire"
	"wayside/wire/pulsarpb"
	"wayside/wire/wiretest"
)

// faultCounts sizes a run of TestCloudLinkFaultsAndKills, over all devices.
type storm struct {
	kills, restarts int
	shown, silent   int // repetitions of each fault that TCP reports, and of each that it does not
	limit           time.Duration
}

func stormOf() storm {
	if harness.Full() {
		return storm{kills: 500, restarts: 55, shown: 200, silent: 25, limit: time.Hour}
	}
	return storm{kills: 12, shown: 1, silent: 1, limit: 3 * time.Minute} // the tests in uplink/ restart Pulsar in the short form
}

// The deadlines for forwarding to resume once the link works again: after a fault that TCP reports,
// and after one that only a timeout detects.
const (
	afterShown  = 10 * time.Second
	afterSilent = 30 * time.Second
)

// A linkFault is one way in which a link fails.
type failure struct {
	name   string
	silent bool
	happen func(*site) (time.Duration, error) // returns the time to resume
}

func failures() []failure {
	cut := func(m wiretest.Mode, reset, silent bool) failure {
		return failure{m.String(), silent, func(s *site) (time.Duration, error) { return s.cut(m, reset) }}
	}
	lose := func(kind pulsarpb.BaseCommand_Type) failure {
		return failure{"lost " + kind.String(), true, func(s *site) (time.Duration, error) { return s.lose(kind) }}
	}
	return []failure{
		cut(wiretest.Reset, false, false), cut(wiretest.Refuse, true, false), cut(wiretest.AcceptClose, true, false),
		{"slow", false, (*site).slow},
		cut(wiretest.Blackhole, false, true), cut(wiretest.HalfOpen, false, true), cut(wiretest.SwallowUp, false, true), cut(wiretest.SwallowDown, false, true),
		lose(pulsarpb.BaseCommand_SEND_RECEIPT), lose(pulsarpb.BaseCommand_PRODUCER_SUCCESS),
		lose(pulsarpb.BaseCommand_LOOKUP_RESPONSE), lose(pulsarpb.BaseCommand_CONNECTED),
	}
}

// cut puts the link into a failure mode for up to three seconds.
func (s *site) cut(m wiretest.Mode, reset bool) (time.Duration, error) {
	if err := s.proxy.SetMode(m); err != nil {
		return 0, err
	}
	if reset {
		s.proxy.ResetAll()
	}
	time.Sleep(time.Duration(s.rng.IntN(3000)) * time.Millisecond)
	if err := harness.Retry(s.t.Context(), func() error { return s.proxy.SetMode(wiretest.Pass) }); err != nil {
		return 0, err
	}
	return s.resumes(anyReceipt, 2*time.Minute)
}

// slow limits the link to a few KiB per second for a while.
func (s *site) slow() (time.Duration, error) {
	s.proxy.SetRate(2<<10 + s.rng.IntN(20<<10))
	time.Sleep(time.Duration(1000+s.rng.IntN(4000)) * time.Millisecond)
	s.proxy.SetRate(0)
	return s.resumes(anyReceipt, 2*time.Minute)
}

// lose drops one frame of the given type. Types other than receipts occur only on a new connection,
// so it forces one.
func (s *site) lose(kind pulsarpb.BaseCommand_Type) (time.Duration, error) {
	lost, wanted := make(chan struct{}, 1), anyReceipt
	connections := s.proxy.Counts(wiretest.Pass).Accepted
	s.proxy.Swallow(func(d wiretest.Direction, f wire.Frame) bool {
		if d == wiretest.Up || f.Type != kind || len(lost) > 0 {
			return false
		}
		lost <- struct{}{}
		return true
	})
	if kind != pulsarpb.BaseCommand_SEND_RECEIPT {
		s.proxy.ResetAll()
	}
	for end := time.Now().Add(2 * time.Minute); len(lost) == 0; time.Sleep(time.Millisecond) {
		if time.Now().After(end) {
			return 0, fmt.Errorf("%s: no %v arrived", s.name, kind)
		}
	}
	s.proxy.Swallow(nil)
	if kind == pulsarpb.BaseCommand_SEND_RECEIPT { // later receipts on that connection confirm nothing
		wanted = func(uint64) bool { return s.proxy.Counts(wiretest.Pass).Accepted > connections }
	}
	return s.resumes(wanted, 2*time.Minute)
}

// Every message reaches the cloud once and in order through kills and link faults, and forwarding
// resumes promptly.
func TestCloudStorm(t *testing.T) {
	cloud, e := harness.FindPulsar(t), stormOf()
	t.Run("cuts", func(t *testing.T) {
		var deck []failure
		for _, w := range failures() {
			n := e.shown
			if w.silent {
				n = e.silent
			}
			deck = append(deck, slices.Repeat([]failure{w}, n)...)
		}
		delays := delays{t: t, all: map[string][]time.Duration{}}
		weather(t, e.limit, 100*time.Millisecond, len(deck), func(s *site, i int) error {
			w := deck[i]
			took, err := w.happen(s)
			if err == nil {
				delays.note(w, took)
			}
			return err
		})
		delays.tell()
	})
	t.Run("kills", func(t *testing.T) {
		weather(t, e.limit, 50*time.Millisecond, e.kills, func(s *site, _ int) error {
			s.proxy.SetRate(20 << 10) // below the publish rate, so there is always a backlog
			time.Sleep(time.Duration(s.rng.IntN(3000)) * time.Millisecond)
			s.broker.Kill()
			return s.revive()
		})
	})
	t.Run("restarts", func(t *testing.T) {
		if e.restarts == 0 {
			t.Skip("runs with WAYSIDE_RUN=full")
		}
		delays := delays{t: t, all: map[string][]time.Duration{}}
		all := begin(t, e.limit, 100*time.Millisecond)
		for i := range e.restarts {
			how := "kill"
			if i%11 == 10 {
				how = "stop"
			}
			harness.Must(t, cloud.Restart(how))
			var resumed sync.WaitGroup
			var stuck atomic.Bool
			for _, s := range all.sites {
				resumed.Go(func() {
					took, err := s.resumes(anyReceipt, 2*time.Minute)
					if err != nil {
						t.Error(err)
						stuck.Store(true)
					}
					delays.note(failure{name: how}, took)
				})
			}
			if resumed.Wait(); stuck.Load() {
				t.Fatalf("stuck after restart %d; check in Pulsar's log whether it can still open its ledgers", i+1)
			}
		}
		all.judge()
		delays.tell()
	})
}

// injectFaults runs n events in a random order, each on the next idle device, and then verifies the
// cloud's topics.
func weather(t *testing.T, limit, pause time.Duration, n int, event func(*site, int) error) {
	all := begin(t, limit, pause)
	order := make(chan int, n)
	for _, i := range all.sites[0].rng.Perm(n) {
		order <- i
	}
	close(order)
	var over sync.WaitGroup
	for _, s := range all.sites {
		over.Go(func() {
			for i := range order {
				if err := event(s, i); err != nil {
					t.Error(err)
					return
				}
				time.Sleep(time.Duration(s.rng.IntN(1000)) * time.Millisecond)
			}
			s.proxy.SetRate(0)
		})
	}
	over.Wait()
	all.judge()
}

type fleet struct {
	t     *testing.T
	ctx   context.Context
	sites []*site
}

func begin(t *testing.T, limit, pause time.Duration) *fleet {
	ctx, cancel := context.WithTimeout(t.Context(), limit)
	t.Cleanup(cancel)
	f := &fleet{t, ctx, sites(t)}
	for _, s := range f.sites {
		harness.Must(t, s.begin(ctx, pause))
	}
	return f
}

func (f *fleet) judge() {
	var sum tally
	var mu sync.Mutex
	var all sync.WaitGroup
	for _, s := range f.sites {
		all.Go(func() {
			got, err := s.compare(f.ctx)
			if err != nil {
				f.t.Error(err)
			}
			if !got.clean() {
				f.t.Errorf("%s: %v", s.name, &got)
			}
			mu.Lock()
			defer mu.Unlock()
			sum.add(got)
		})
	}
	all.Wait()
	f.t.Logf("%v", &sum)
}

// resumeTimes collects the times to resume, by fault.
type delays struct {
	t   *testing.T
	mu  sync.Mutex
	all map[string][]time.Duration
}

func (d *delays) note(w failure, took time.Duration) {
	most := afterShown
	if w.silent {
		most = afterSilent
	}
	if took > most {
		d.t.Errorf("%s: resumed after %v", w.name, took.Round(time.Millisecond))
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	d.all[w.name] = append(d.all[w.name], took)
}

func (d *delays) tell() {
	for _, name := range slices.Sorted(maps.Keys(d.all)) {
		took := d.all[name]
		slices.Sort(took)
		d.t.Logf("%s: %d times, resumed after %v, at most %v", name, len(took), took[len(took)/2].Round(time.Millisecond), took[len(took)-1].Round(time.Millisecond))
	}
}
