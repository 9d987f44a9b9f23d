package boltstore

import (
	"errors"

	"wayside/boltstore/internal/index"
	"wayside/edge"
)

// quarantineAndRetry keeps one topic whose pages are damaged from failing the others of its
// group, and of all groups to come: its operations are refused from now on, until the
// next start has looked at the file. It reports whether the group can be tried again.
func (g *commitBatch) quarantineAndRetry(err error) bool {
	t := g.current
	if t == nil || t.QuarantineErr != nil || !errors.Is(err, edge.ErrCorrupt) {
		return false
	}
	g.store.committer.quarantine(t, err)
	for i, op := range g.ops {
		if g.errs[i] == nil && isOnTopic(op, t) {
			g.errs[i] = t.QuarantineErr
		}
	}
	g.reset()
	return true
}

// isOnTopic reports whether an operation is one on a topic.
func isOnTopic(op operation, t *index.Topic) bool {
	switch op := op.(type) {
	case *openOp:
		return op.name == t.Name
	case *deleteOp:
		return op.name == t.Name
	}
	l := op.log()
	return l != nil && l.Topic == t
}

// reset forgets what a failed attempt has made of the group.
func (g *commitBatch) reset() {
	for _, undo := range g.onFailure {
		undo()
	}
	g.onFailure, g.onCommit, g.deltas, g.volumes, g.checkpointed, g.dataBytes, g.changed = nil, nil, nil, nil, nil, 0, false
	clear(g.byTopic)
	clear(g.created)
}
