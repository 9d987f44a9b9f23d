package topic

import (
	"errors"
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
	// failurePause is how long further failures of the same kind are only counted.
	failurePause = time.Minute
)

// diskFullState knows whether the store lately had no room for what was published.
type diskFullState struct {
	active atomic.Bool // refused, and nothing was stored since

	mu            sync.Mutex
	lastRejection time.Time // of the last refusal
	told          quietly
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

// noteRejection notes a refusal, and tells whether it is to be logged and how many were not.
func (s *diskFullState) noteRejection() (kept int, tell bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.lastRejection = time.Now()
	s.active.Store(true)
	return s.told.again(s.lastRejection)
}

// quietly lets a line into the log once in a while. Whoever uses it holds a lock.
type quietly struct {
	until time.Time
	kept  int
}

// again tells whether to log now, and how many times it was not done since the last.
func (q *quietly) again(now time.Time) (kept int, tell bool) {
	if now.Before(q.until) {
		q.kept++
		return 0, false
	}
	kept, q.kept = q.kept, 0
	q.until = now.Add(failurePause)
	return kept, true
}

// logFailureLocked logs that an append failed: once in a while for each topic, and for
// all together where there was no room. Clients come back several times a second.
func (ps *producerSet) logFailureLocked(producers int, cause error) {
	var kept int
	var tell bool
	if errors.Is(cause, edge.ErrStoreFull) {
		kept, tell = ps.topic.env.diskFull.noteRejection()
	} else {
		kept, tell = ps.failures.again(time.Now())
	}
	if !tell {
		return
	}
	args := []any{"topic", ps.topic.name.String(), "producers", producers, "error", cause}
	if kept > 0 {
		args = append(args, "repeated", kept)
	}
	ps.topic.env.cfg.Logger.Error("publishing failed, producers are closed and may come again", args...)
}

// DiskFull reports whether the store has recently rejected an append for lack of space and has
// stored nothing since.
func (env *Env) DiskFull() bool { return env.diskFull.isFull() }

// DiskFullBackoff reports whether that rejection is so recent that a new producer would fail too.
func (env *Env) DiskFullBackoff() bool { return env.diskFull.inBackoff() }
