package boltstore

import (
	"errors"
	"fmt"

	"wayside/boltstore/internal/index"
	"wayside/edge"
)

// forgetTopic drops the journal state of a deleted topic. The caller holds mu.
func (c *committer) forgetTopic(t *index.Topic) {
	delete(c.store.table.Dirty, t)
	delete(c.store.logs, t)
	c.store.table.DropJournalRefs(t, len(t.JournalRefs))
	if t.QuarantineErr != nil {
		c.store.quarantined.Add(-1)
	}
}

// updateSkippingCorrupt makes a transaction on several topics. One whose pages are damaged, at says
// which is worked on, is given up, and it is tried again without that one.
func (c *committer) updateSkippingCorrupt(apply func(g *commitBatch, at **index.Topic) error) error {
	for {
		var at *index.Topic
		err := c.update(func(g *commitBatch) error { return apply(g, &at) })
		if at == nil || !errors.Is(err, edge.ErrCorrupt) {
			return err
		}
		c.quarantine(at, err)
	}
}

// quarantine quarantines a topic whose pages are damaged: it refuses changes until the next start
// has repaired the file. Its entries and cursors stay in the journal, and stay readable.
func (c *committer) quarantine(t *index.Topic, cause error) {
	t.QuarantineErr = fmt.Errorf("%w: topic %s: %w", edge.ErrStorage, t.Name, cause)
	c.store.quarantined.Add(1)
	if c.store.serving {
		c.store.logger().Error("topic is damaged and refuses writes; restart the broker to repair it", "topic", t.Name.String(), "error", cause)
		return
	}
	// Recovery itself has failed on this topic, so another start would not free the journal.
	c.store.addRecoveryNote(t.QuarantineErr.Error())
	c.store.loss.addUncounted()
	c.store.table.Mu.Lock()
	defer c.store.table.Mu.Unlock()
	delete(c.store.table.Dirty, t)
	c.store.table.DropJournalRefs(t, len(t.JournalRefs))
}

// blockedBy stops the store, because it cannot make room without dropping what the journal
// holds of the quarantined topic t.
func (c *committer) blockedBy(t *index.Topic) error {
	return c.failUntilRestart(fmt.Errorf("the journal is full and holds data of a damaged topic; restart the broker to repair it: %w", t.QuarantineErr))
}
