package gateway

import (
	"cmp"
	"context"
	"fmt"
	"math/rand/v2"
	"os"
	"regexp"
	"slices"
	"strconv"
	"sync"
	"testing"
	"time"

	"wayside/scripts/e2e/harness"
)

const (
	// disturbedFor is the scheduled time from the first step to the end of the last one. See also prolongFlood.
	disturbedFor = 24 * time.Second
	// patience is how long a bystander may go without service while no flood runs, and how long the broker may take
	// to start. It allows for a loaded test machine, but is shorter than a disturbance.
	patience = 10 * time.Second
	// floodPatience is how long a bystander may go without service during a flood.
	floodPatience = 60 * time.Second
)

func TestBuiltGateway(t *testing.T) {
	number := func(name string) int {
		n, err := strconv.Atoi(harness.Env(t, name))
		harness.Must(t, err)
		return n
	}
	jobs := make(chan struct{}, number("WAYSIDE_JOBS"))
	clouds := newClouds(t)
	only := regexp.MustCompile(os.Getenv("WAYSIDE_STEPS"))
	for i := range uint64(number("WAYSIDE_COUNT")) {
		seed := harness.Seed(t) + i
		t.Run(fmt.Sprint("seed=", seed), func(t *testing.T) {
			rng := rand.New(rand.NewPCG(seed, 0))
			cfg := drawSettings(rng, seed)
			steps := slices.DeleteFunc(drawSteps(rng, cfg), func(st step) bool { return !only.MatchString(st.name) })
			cfg.options = drawOptions(rng)
			if len(steps) == 0 {
				t.Skip("no step matches")
			}

			t.Parallel()
			jobs <- struct{}{}
			releaseJob := sync.OnceFunc(func() { <-jobs })
			defer releaseJob()

			s := startSite(t, cfg, clouds.start(t))
			b := startBystanders(s, rng)
			stopWatching := watchService(s)
			resumeMeter := s.holdCompressedQueue()
			s.run(steps)
			resumeMeter()

			s.logf("the disturbances have ended")
			s.drain()
			b.awaitService()
			stopWatching()
			s.logLongestWait()
			b.finish()
			s.checkStatusRecords()
			s.checkCosts()
			s.checkSnapshots()
			releaseJob() // the rest mostly waits, first for the checkpoints of the rules
			s.checkCursors()
			s.checkLosses()
			s.checkRepeats()
			s.checkFullDisk()
			s.logf("waiting for health to recover")
			if !t.Failed() {
				s.checkRecovery(steps)
			}
		})
	}
}

// A step is one run of a disturbance.
type step struct {
	disturbance
	start, duration time.Duration
	seed            uint64
}

// drawSteps returns a schedule of client disturbances, events and edits that overlap.
func drawSteps(rng *rand.Rand, cfg settings) (steps []step) {
	between := func(low, high time.Duration) time.Duration {
		return (low + time.Duration(rng.Int64N(int64(high-low)))).Round(100 * time.Millisecond)
	}
	families := clientDisturbances()
	for range 3 + rng.IntN(3) {
		st := step{
			disturbance: pick(rng, pick(rng, families...)...),
			start:       between(0, 8*time.Second),
			seed:        rng.Uint64(),
		}
		st.duration = between(patience+5*time.Second, disturbedFor-st.start)
		steps = append(steps, st)
	}

	for _, event := range drawEvents(rng, cfg) {
		st := step{disturbance: event, start: between(0, disturbedFor-3*time.Second), seed: rng.Uint64()}
		st.duration = between(time.Second, disturbedFor-st.start)
		steps = append(steps, st)
	}

	steps = append(steps, drawEdits(rng, cfg)...)
	for _, d := range accessChecks() {
		st := step{disturbance: d, start: between(0, 4*time.Second), seed: rng.Uint64()}
		st.duration = disturbedFor - st.start
		steps = append(steps, st)
	}

	steps = append(steps, drawSlowLink(rng)...)
	if cfg.overflows {
		st := step{
			disturbance: disturbance{name: "an outage overflows the store", run: overflowStore},
			seed:        rng.Uint64(),
		}
		st.start = between(2*time.Second, 8*time.Second)
		st.duration = between(12*time.Second, disturbedFor-st.start)
		steps = append(steps, st)
	}

	slices.SortStableFunc(steps, func(a, b step) int { return cmp.Compare(a.start, b.start) })

	return steps
}

// run runs the steps, and returns when all have ended.
func (s *site) run(steps []step) {
	var running sync.WaitGroup
	for i, st := range steps {
		running.Go(func() {
			pause(s.t.Context(), st.start)
			ctx, cancel := context.WithCancel(s.t.Context())
			defer cancel()

			running.Go(func() {
				defer cancel()

				pause(ctx, st.duration)
				if st.floods {
					s.prolongFlood(i)
				}
			})

			a := newActor(ctx, s, i, st)
			s.logf("step %d for %v: %s", i, st.duration, st.name)
			if st.abandons {
				s.abandoners.Add(1)
			}

			if st.floods {
				defer s.floods.begin()()
			}

			st.run(a)
			<-ctx.Done()
			a.wait()
		})
	}

	running.Wait()
}

// prolongFlood blocks while a bystander is waiting, for at most floodPatience. A flood is scheduled to be shorter than
// that limit, so its end would otherwise release a bystander that it blocks, and the check could never fail.
func (s *site) prolongFlood(index int) {
	isWaiting := func(st *stream) bool { return st.waiting.Load() }
	isDue := func() bool { return s.t.Failed() || !slices.ContainsFunc(s.streams, isWaiting) }
	if s.isSmall() || isDue() {
		return
	}

	s.logf("step %d continues while a bystander waits", index)
	s.eventually(floodPatience, isDue)
}

// floods tracks the steps that flood the broker. It is safe for concurrent use.
type floods struct {
	mu      sync.Mutex
	running int
	ended   time.Time // of the latest one
}

// begin records that a flood runs, until the returned function is called.
func (f *floods) begin() (end func()) {
	f.mu.Lock()
	defer f.mu.Unlock()

	f.running++

	return func() {
		f.mu.Lock()
		defer f.mu.Unlock()

		f.running--
		f.ended = time.Now()
	}
}

// quietFor returns how long no flood has run, or 0 during a flood.
func (f *floods) quietFor() time.Duration {
	f.mu.Lock()
	defer f.mu.Unlock()

	if f.running > 0 {
		return 0
	}

	return time.Since(f.ended)
}

func pick[T any](rng *rand.Rand, choices ...T) T { return choices[rng.IntN(len(choices))] }

// pause waits for d, and reports whether ctx is still live.
func pause(ctx context.Context, d time.Duration) bool {
	select {
	case <-time.After(d):
	case <-ctx.Done():
	}

	return ctx.Err() == nil
}
