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

// storm is how much a run of TestCloudStorm does, with all sites together.
type storm struct {
	kills, restarts int
	shown, silent   int // cuts of each way that TCP shows, and of each that it does not
	limit           time.Duration
}

func stormOf() storm {
	if harness.Full() {
		return storm{kills: 500, restarts: 55, shown: 200, silent: 25, limit: time.Hour}
	}
	return storm{kills: 12, shown: 1, silent: 1, limit: 3 * time.Minute} // TestCloud restarts Pulsar
}

// How soon messages have to arrive again when a link works again: after a fault that TCP shows, and
// after one that only silence tells.
const (
	afterShown  = 10 * time.Second
	afterSilent = 30 * time.Second
)

// failure is a way in which a link fails.
type failure struct {
	name   string
	silent bool
	happen func(*site) (time.Duration, error) // says how long it took to resume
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

// cut has the link fail for up to three seconds.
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

// slow lets a few KiB a second through.
func (s *site) slow() (time.Duration, error) {
	s.proxy.SetRate(2<<10 + s.rng.IntN(20<<10))
	time.Sleep(time.Duration(1000+s.rng.IntN(4000)) * time.Millisecond)
	s.proxy.SetRate(0)
	return s.resumes(anyReceipt, 2*time.Minute)
}

// lose swallows one frame of a kind. The first of its kind that is not asked for all the time
// comes with a new connection.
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
			return 0, fmt.Errorf("%s: no %v came", s.name, kind)
		}
	}
	s.proxy.Swallow(nil)
	if kind == pulsarpb.BaseCommand_SEND_RECEIPT { // later receipts on that connection confirm nothing
		wanted = func(uint64) bool { return s.proxy.Counts(wiretest.Pass).Accepted > connections }
	}
	return s.resumes(wanted, 2*time.Minute)
}

// The program as it is shipped brings everything to the cloud once and in order, whatever is killed
// and however the link fails, and goes on soon.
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
			s.proxy.SetRate(20 << 10) // less than comes: there is always a backlog
			time.Sleep(time.Duration(s.rng.IntN(3000)) * time.Millisecond)
			s.broker.Kill()
			return s.revive()
		})
	})
	t.Run("restarts", func(t *testing.T) {
		if e.restarts == 0 {
			t.Skip("a full run has them")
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
				t.Fatalf("behind restart %d; the cloud's log tells whether it can still open its ledgers", i+1)
			}
		}
		all.judge()
		delays.tell()
	})
}

// weather has n events come to the sites, each to the next one that is free, in an order drawn
// from the seed, and looks at the end what the cloud has.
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

// delays are how long it took to resume, by what had happened.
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
