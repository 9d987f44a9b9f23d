package topic

import (
	"fmt"
	"time"

	"wayside/edge"
	"wayside/edge/memory"
)

// How producers come to their end: by their client, by us, or by a write that failed.

// failed runs on the store's goroutine after an append that failed: all producers of
// the topic are closed, so that nothing overtakes what failed, and the ledger may go on.
func (ps *producerSet) failed(cause error) {
	ps.topic.mu.Lock()
	defer ps.topic.mu.Unlock()
	if ps.failing {
		return
	}
	ps.failing = true
	ps.topic.tail.arrive(edge.Latest) // of what has failed something may be found
	ps.topic.ledger.Recover(func(error) {
		ps.topic.mu.Lock()
		ps.failing = false
		ps.topic.mu.Unlock()
	})
	ps.topic.dedup.sequences.Rollback()
	ps.tellFailureLocked(len(ps.producers)+len(ps.queue), cause)
	ps.kickAllLocked(fmt.Errorf("%w: %w", edge.ErrStorage, cause))
}

// Close ends the producer for its client. done runs behind all its answers, and so the
// end waits for what is held back. With nil for done the client is gone: what is held
// back is dropped.
func (p *Producer) Close(done func()) {
	t := p.topic
	t.mu.Lock()
	defer t.mu.Unlock()
	if done != nil && p.throttled > 0 && !p.leaving {
		p.leaving = true
		t.publishLimiter.Load().enqueue(throttledSend{p: p, onClosed: done})
		return
	}
	p.closeLocked(done)
}

func (p *Producer) closeLocked(done func()) {
	t := p.topic
	t.producers.removeProducerLocked(p)
	if done == nil {
		done = func() {}
	}
	t.ledger.Barrier(func(error) { done() })
}

// kickLocked closes a producer from our side, behind the answers that it is owed. Whoever
// is still adding it has the reason as its error.
func (ps *producerSet) kickLocked(p *Producer, reason error) {
	if p.closed {
		return
	}
	p.reason = reason
	ps.removeProducerLocked(p)
	if !p.unborn {
		ps.topic.ledger.Barrier(func(error) { p.end.Closed(reason) })
	}
}

// kickAllLocked closes every producer; none that waits takes a turn.
func (ps *producerSet) kickAllLocked(reason error) {
	all := ps.allProducersLocked()
	ps.queue, ps.owner = nil, nil
	for _, p := range all {
		ps.kickLocked(p, reason)
	}
}

// removeProducerLocked takes a producer out of the topic and lets the next in the
// queue become exclusive.
func (ps *producerSet) removeProducerLocked(p *Producer) {
	if p.closed {
		return
	}
	p.closed = true
	ps.topic.used = time.Now()
	if p.throttled > 0 {
		ps.topic.publishLimiter.Load().dropProducer(p)
	}
	if p.seq != nil {
		p.seq.Release()
		ps.topic.dedup.enforceSequenceLimitLocked()
	}
	if ps.producers[p.name] == p {
		delete(ps.producers, p.name)
		ps.producers = memory.ShrinkMap(ps.producers, &ps.topic.peaks.producers)
	}
	for i, q := range ps.queue {
		if q == p {
			ps.queue = append(ps.queue[:i], ps.queue[i+1:]...)
			break
		}
	}
	if ps.owner == p {
		ps.owner = nil
	}
	ps.nextOwnerLocked()
}

func (ps *producerSet) allProducersLocked() []*Producer {
	all := make([]*Producer, 0, len(ps.producers)+len(ps.queue))
	for _, p := range ps.producers {
		all = append(all, p)
	}
	return append(all, ps.queue...)
}
