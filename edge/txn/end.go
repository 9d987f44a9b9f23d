package txn

import (
	"errors"
	"fmt"
	"sync"
	"time"

	"wayside/edge"
	"wayside/edge/async"
)

// End commits or aborts a transaction. done runs when the decision is durable and all participants
// have applied it. The error wraps edge.ErrTxnStatus if the opposite was already decided. A durable
// decision is completed even across restarts.
func (c *Coordinator) End(id edge.TxnID, commit bool, done func(error)) {
	if err := c.end(id, commit, done); err != nil {
		done(err)
	}
}

func (c *Coordinator) end(id edge.TxnID, commit bool, done func(error)) error {
	c.mu.Lock()
	defer c.mu.Unlock()

	tx, err := c.findLocked(id)
	want := Aborting
	if commit {
		want = Committing
	}

	switch {
	case err != nil:
		return err
	case tx.state == want:
		tx.endWaiters = append(tx.endWaiters, done)
		return nil
	case tx.state != Open:
		return fmt.Errorf("%w: transaction %v is %v", edge.ErrTxnStatus, id, tx.state)
	}

	tx.timer.Stop()
	// no participant can join from here on
	tx.state = want
	tx.record.State = want
	tx.endWaiters = append(tx.endWaiters, done)
	if len(tx.members) == 0 {
		c.cfg.Store.PutValue(recordKey(tx.id), nil, func(err error) { c.onDecisionSaved(tx, err) })
	} else {
		joining := tx.pendingJoins // this write has their members too, and must be the last
		tx.pendingJoins = nil
		c.saveLocked(tx, func(err error) {
			for _, done := range joining {
				done(err)
			}

			c.onDecisionSaved(tx, err)
		})
	}

	return nil
}

// onDecisionSaved runs on the store's goroutine after the write of the decision. If the write
// failed, it reopens the transaction.
func (c *Coordinator) onDecisionSaved(tx *transaction, err error) {
	if err == nil && c.cfg.Tasks.Go(func() { c.finish(tx) }) {
		return
	}

	if err == nil {
		err = edge.ErrClosing
	}

	c.mu.Lock()
	waiting := tx.endWaiters
	tx.endWaiters = nil
	if !errors.Is(err, edge.ErrClosing) && !c.closed {
		tx.state = Open
		tx.record.State = Open
		c.armLocked(tx, time.Duration(tx.record.Timeout)*time.Millisecond)
	}

	c.mu.Unlock()

	for _, done := range waiting {
		done(err)
	}
}

// maxConcurrentEnds bounds the topics that end their part at once.
const maxConcurrentEnds = 8

// finish ends a decided transaction on all its topics, retrying as needed, and then deletes it.
func (c *Coordinator) finish(tx *transaction) {
	c.mu.Lock()
	topics := map[edge.TopicName]Part{}
	for m := range tx.members {
		if name, err := edge.ParseTopicName(m.Topic); err == nil && !tx.ended[name] {
			topics[name] = tx.part(m.Topic)
		}
	}

	c.mu.Unlock()
	var wg sync.WaitGroup
	sem := make(chan struct{}, maxConcurrentEnds)
	for name, part := range topics {
		sem <- struct{}{}
		wg.Go(func() {
			c.finishOn(name, &part)
			<-sem
		})
	}

	wg.Wait()
	err := error(nil)
	if c.cfg.Tasks.Context().Err() != nil {
		err = edge.ErrClosing
	}

	c.mu.Lock()
	waiting := tx.endWaiters
	tx.endWaiters = nil
	if err == nil {
		c.removeLocked(tx)
		c.deleteRecordsLocked(tx)
	}

	c.mu.Unlock()

	for _, done := range waiting {
		done(err)
	}
}

func (c *Coordinator) removeLocked(tx *transaction) {
	if c.open[tx.id.Least] == tx {
		delete(c.open, tx.id.Least)
		c.nameBytes -= tx.nameBytes
		c.quota.Add(tx.memory.Owner(), -1)
		tx.memory.Release()
	}
}

// discard removes a transaction whose first record could not be stored.
func (c *Coordinator) discard(tx *transaction) {
	c.mu.Lock()
	defer c.mu.Unlock()

	tx.timer.Stop()
	c.removeLocked(tx)
}

// finishRetry is the delay before retrying EndTxn.
const finishRetry = time.Second

// finishOn ends a topic's part. It retries until that succeeds or the broker closes.
func (c *Coordinator) finishOn(name edge.TopicName, part *Part) {
	for logged := false; ; {
		err := c.cfg.Topics.EndTxn(c.cfg.Tasks.Context(), name, part)
		switch {
		case err == nil || c.cfg.Tasks.Context().Err() != nil:
			return
		case errors.Is(err, edge.ErrUnloaded):
			continue // the next call waits for the topic to load again
		case !logged:
			logged = true
			c.cfg.Logger.Error("failed to end transaction on topic; retrying",
				"transaction", part.ID.String(), "topic", name.String(), "err", err)
		}

		if !async.Sleep(c.cfg.Tasks.Context(), finishRetry) {
			return
		}
	}
}

// MarkEnded records that a topic has ended its part.
func (c *Coordinator) MarkEnded(id edge.TxnID, name edge.TopicName) {
	c.mu.Lock()
	defer c.mu.Unlock()

	if tx := c.open[id.Least]; tx != nil {
		tx.ended[name] = true
	}
}

// Resume completes the transactions that were decided before startup. If transactions are disabled, it aborts
// the open ones, which no client can end. It does not block.
func (c *Coordinator) Resume() {
	c.mu.Lock()
	defer c.mu.Unlock()

	for _, tx := range c.open {
		switch {
		case tx.state != Open:
			c.cfg.Tasks.Go(func() { c.finish(tx) })
		case !c.cfg.Enabled:
			c.cfg.Logger.Warn("aborting an open transaction, because topics.transactions is false",
				"transaction", tx.id.String(), "role", tx.record.Owner)
			tx.timer.Reset(0)
		}
	}
}

// Stop rejects further changes and stops the timeouts. Open and decided transactions continue after
// the next startup.
func (c *Coordinator) Stop() {
	c.mu.Lock()
	defer c.mu.Unlock()

	c.closed = true
	for _, tx := range c.open {
		if tx.timer != nil {
			tx.timer.Stop()
		}
	}
}
