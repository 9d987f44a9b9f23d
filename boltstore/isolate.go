package boltstore

import (
	"errors"

	"wayside/edge"
)

// quarantineAndRetry keeps one topic whose pages are damaged from failing the others of its
// group, and of all groups to come: its operations are refused from now on, until the
// next start has looked at the file. It reports whether the group can be tried again.
func (g *commitBatch) quarantineAndRetry(err error) bool {
	t := g.current
	if t == nil || t.quarantineErr != nil || !errors.Is(err, edge.ErrCorrupt) {
		return false
	}
	g.store.committer.quarantine(t, err)
	for i, op := range g.ops {
		if g.errs[i] == nil && isOnTopic(op, t) {
			g.errs[i] = t.quarantineErr
		}
	}
	g.reset()
	return true
}

// isOnTopic reports whether an operation is one on a topic.
func isOnTopic(op operation, t *topic) bool {
	switch op := op.(type) {
	case *openOp:
		return op.name == t.name
	case *deleteOp:
		return op.name == t.name
	}
	l := op.log()
	return l != nil && l.topic == t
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
