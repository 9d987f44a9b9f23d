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
	// diskFullTimeout is how long the disk counts as full after a rejected append, unless an append
	// succeeds. Active producers retry much sooner.
	diskFullTimeout = 30 * time.Second
	// diskFullBackoff is how long new producers are rejected after a rejected append. It matches
	// the interval at which the store rechecks free space.
	diskFullBackoff = time.Second
)

// diskFullState tracks whether the store recently rejected an append for lack of space.
type diskFullState struct {
	active atomic.Bool // an append was rejected, and none has succeeded since

	mu            sync.Mutex
	lastRejection time.Time
}

// clear records a successful append.
func (s *diskFullState) clear() {
	if s.active.Load() {
		s.active.Store(false)
	}
}

// isFull reports whether publishing fails for lack of space.
func (s *diskFullState) isFull() bool { return s.active.Load() && s.since() < diskFullTimeout }

// inBackoff reports whether a new producer would fail again.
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
	env.logLimiter.LogAt(slog.LevelError, source, "append", "publishing failed; disconnecting the topic's producers",
		"topic", name, "producers", producers, "err", cause)
}

// DiskFull reports whether the store has recently rejected an append for lack of space and has
// stored nothing since.
func (env *Env) DiskFull() bool { return env.diskFull.isFull() }

// DiskFullBackoff reports whether the store rejected an append for lack of space so recently that a
// new producer would fail too.
func (env *Env) DiskFullBackoff() bool { return env.diskFull.inBackoff() }
