package topic

import (
	"errors"
	"log/slog"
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

// rejectedWithin reports whether the store has rejected an append for lack of space within d, and has
// stored nothing since.
func (env *Env) rejectedWithin(d time.Duration) bool {
	at := env.diskFullAt.Load()
	return at != nil && time.Since(*at) < d
}

// logFailureLocked logs a failed append at a limited rate, because clients retry several times per
// second. The limit is per topic, except that all topics share one while the disk is full.
func (ps *producerSet) logFailureLocked(producers int, cause error) {
	env := ps.topic.env
	name := ps.topic.name.String()
	source := name
	if errors.Is(cause, edge.ErrStoreFull) {
		env.diskFullAt.Store(new(time.Now()))
		env.Host.NoteDiskFull()
		source = ""
	}

	env.logLimiter.LogAt(slog.LevelError, source, "append", "publishing failed; disconnecting the topic's producers",
		"topic", name, "producers", producers, "err", cause)
}

// DiskFull reports whether the store has recently rejected an append for lack of space and has
// stored nothing since.
func (env *Env) DiskFull() bool { return env.rejectedWithin(diskFullTimeout) }

// DiskFullBackoff reports whether the store rejected an append for lack of space so recently that a
// new producer would fail too.
func (env *Env) DiskFullBackoff() bool { return env.rejectedWithin(diskFullBackoff) }
