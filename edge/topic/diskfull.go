package topic

import (
	"errors"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"wayside/edge"
)

const (
	// diskFullTimeout is how long one refusal for want of room counts, while nothing is
	// stored: clients that publish come again much sooner.
	diskFullTimeout = 30 * time.Second
	// diskFullBackoff is how long no producer is admitted after a refusal. The store asks
	// the disk again only after as long.
	diskFullBackoff = time.Second
)

// diskFullState knows whether the store lately had no room for what was published.
type diskFullState struct {
	active atomic.Bool // refused, and nothing was stored since

	mu            sync.Mutex
	lastRejection time.Time // of the last refusal
}

// clear notes that something was stored.
func (s *diskFullState) clear() {
	if s.active.Load() {
		s.active.Store(false)
	}
}

// isFull reports whether publishing fails for want of room.
func (s *diskFullState) isFull() bool { return s.active.Load() && s.since() < diskFullTimeout }

// inBackoff reports whether a producer would only fail again.
func (s *diskFullState) inBackoff() bool { return s.active.Load() && s.since() < diskFullBackoff }

func (s *diskFullState) since() time.Duration {
	s.mu.Lock()
	defer s.mu.Unlock()
	return time.Since(s.lastRejection)
}

// noteRejection records that the store had no space for an append.
func (s *diskFullState) noteRejection() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.lastRejection = time.Now()
	s.active.Store(true)
}

// logFailureLocked logs a failed append at a limited rate, because clients retry several times per
// second. The limit is per topic, except that all topics share one while the disk is full.
func (ps *producerSet) logFailureLocked(producers int, cause error) {
	env, name := ps.topic.env, ps.topic.name.String()
	source := name
	if errors.Is(cause, edge.ErrStoreFull) {
		env.diskFull.noteRejection()
		source = ""
	}
	env.logLimiter.LogAt(slog.LevelError, source, "append", "publishing failed, producers are closed and may come again",
		"topic", name, "producers", producers, "error", cause)
}

// DiskFull reports whether the store has recently rejected an append for lack of space and has
// stored nothing since.
func (env *Env) DiskFull() bool { return env.diskFull.isFull() }

// DiskFullBackoff reports whether that rejection is so recent that a new producer would fail too.
func (env *Env) DiskFullBackoff() bool { return env.diskFull.inBackoff() }
