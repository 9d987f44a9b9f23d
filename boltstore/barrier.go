package boltstore

import (
	"fmt"

	"wayside/edge"
)

// barrierOp keeps a place in line; as a recovery it ends the failed state there.
type barrierOp struct {
	topicLog *topicLog
	recover  bool
	done     func(error)
}

// Barrier implements edge.Log.
func (l *topicLog) Barrier(done func(error)) {
	l.store.queue.put(&barrierOp{topicLog: l, done: done})
}

// Recover implements edge.Log.
func (l *topicLog) Recover(done func(error)) {
	l.store.queue.put(&barrierOp{topicLog: l, recover: true, done: done})
}

func (op *barrierOp) log() *topicLog { return op.topicLog }

func (op *barrierOp) size() int { return 0 }

func (op *barrierOp) prepare(*commitBatch) error { return op.topicLog.checkUsable("barrier") }

func (op *barrierOp) apply(*commitBatch) error { return nil }

func (op *barrierOp) finish(err error) { callDone(op.done, err) }

// checkUsable is ErrGone for a ledger that was closed, or says why its topic is unusable.
func (l *topicLog) checkUsable(step string) error {
	if l.closed {
		return fmt.Errorf("%s on %s: %w", step, l.Topic.Name, edge.ErrClosed)
	}
	return l.Topic.QuarantineErr
}

func callDone(done func(error), err error) {
	if done != nil {
		done(err)
	}
}
