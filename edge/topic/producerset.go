package topic

import (
	"context"
	"fmt"
	"time"

	"wayside/edge"
	"wayside/edge/catalog"
	"wayside/edge/memory"
)

// producerSet holds the producers of a topic and enforces their access modes. Topic.mu guards it.
type producerSet struct {
	topic     *Topic
	byName    map[string]*Producer
	waiting   []*Producer // waiting to become exclusive
	exclusive *Producer   // the exclusive producer, or nil
	failing   bool        // an append has failed and Log.Recover is queued
}

// acquireAccessLocked admits a producer by its mode, or puts it into the queue. becoming is
// set when it is to be the owner, whose epoch has to be written first.
func (ps *producerSet) acquireAccessLocked(p *Producer) error {
	taken := ps.exclusive != nil || len(ps.waiting) > 0
	switch p.opts.Access {
	case edge.AccessShared:
		if taken {
			return fmt.Errorf("%w: Topic has an existing exclusive producer: %s", edge.ErrProducerBusy, ps.exclusiveName())
		}
		ps.byName[p.name] = p
		p.epoch = ps.topic.state.Epoch - 1 // shared ones are told it too (watched on 4.0.7)
		return nil
	case edge.AccessExclusive:
		if taken {
			return fmt.Errorf("%w: Topic has an existing exclusive producer: %s", edge.ErrFenced, ps.exclusiveName())
		}
		if len(ps.byName) > 0 {
			return fmt.Errorf("%w: Topic has existing shared producers", edge.ErrFenced)
		}
	case edge.AccessWait:
		if taken || len(ps.byName) > 0 {
			ps.waiting = append(ps.waiting, p)
			return nil
		}
	case edge.AccessFence:
		if err := ps.checkEpochLocked(p); err != nil {
			return err
		}
		ps.disconnectAllLocked(fmt.Errorf("%w: Fenced out", edge.ErrFenced))
	default:
		return fmt.Errorf("%w: unknown access mode %d", edge.ErrBadRequest, int(p.opts.Access))
	}
	return ps.makeExclusiveLocked(p)
}

// exclusiveName is what 4.0.7 calls the owner, "null" while there are only waiters.
func (ps *producerSet) exclusiveName() string {
	if ps.exclusive == nil {
		return "null"
	}
	return ps.exclusive.name
}

func (ps *producerSet) checkEpochLocked(p *Producer) error {
	if current := ps.topic.state.Epoch - 1; p.opts.HasTopicEpoch && p.opts.TopicEpoch < current {
		return fmt.Errorf("%w: Topic epoch has already moved. Current epoch: %d, Producer epoch: %d", edge.ErrFenced, current, p.opts.TopicEpoch)
	}
	return nil
}

// makeExclusiveLocked makes a producer the owner; become has to follow outside the lock.
func (ps *producerSet) makeExclusiveLocked(p *Producer) error {
	if err := ps.checkEpochLocked(p); err != nil {
		return err
	}
	if p.opts.HasTopicEpoch {
		ps.topic.state.Epoch = p.opts.TopicEpoch + 1
	} else {
		ps.topic.state.Epoch++
	}
	p.epoch = ps.topic.state.Epoch - 1
	p.epochPending = true
	ps.exclusive = p
	ps.byName[p.name] = p
	return nil
}

// persistEpoch writes the new epoch; the owner may publish once it is durable.
func (ps *producerSet) persistEpoch(ctx context.Context, p *Producer) error {
	err := ps.topic.saveState(ctx)
	ps.topic.mu.Lock()
	defer ps.topic.mu.Unlock()
	p.epochPending, p.creating = false, false
	if p.closeReason != nil {
		return p.closeReason
	}
	if err != nil {
		ps.removeLocked(p)
	}
	return err
}

// promoteWaitingLocked lets the first of the queue become the owner.
func (ps *producerSet) promoteWaitingLocked() {
	if ps.exclusive != nil || ps.topic.closed != nil || ps.topic.state.Terminated || len(ps.byName) > 0 {
		return
	}
	for len(ps.waiting) > 0 {
		p := ps.waiting[0]
		ps.waiting = ps.waiting[1:]
		if err := ps.makeExclusiveLocked(p); err != nil {
			ps.disconnectLocked(p, err)
			continue
		}
		if !ps.topic.name.IsPersistent() {
			// There is no epoch to save, and this ledger would run the callback with t.mu held.
			ps.onEpochPersistedLocked(p, nil)
			return
		}
		ps.topic.log.SetProperties(ps.topic.state.encode(), func(err error) {
			ps.topic.mu.Lock()
			defer ps.topic.mu.Unlock()
			ps.onEpochPersistedLocked(p, err)
		})
		return
	}
}

// onEpochPersistedLocked grants exclusive access to a waiting producer, or closes it if saving
// its epoch failed with err.
func (ps *producerSet) onEpochPersistedLocked(p *Producer, err error) {
	p.epochPending = false
	switch {
	case p.closed: // told already
	case err != nil:
		ps.disconnectLocked(p, fmt.Errorf("%w: %w", edge.ErrStorage, err))
	default:
		p.listener.Ready(p.epoch)
	}
}

// checkOpenLocked says why a topic takes no producer, whoever it is.
func (ps *producerSet) checkOpenLocked() error {
	switch {
	case ps.topic.closed != nil:
		return ps.topic.closed
	case ps.topic.state.Terminated:
		return fmt.Errorf("%w: %s", edge.ErrTerminated, ps.topic.name)
	case len(ps.byName)+len(ps.waiting) >= catalog.EffectiveLimit(ps.topic.policies.Load().Producers, ps.topic.env.cfg.ProducersPerTopic):
		return fmt.Errorf("%w: Topic '%s' reached max producers limit", edge.ErrProducerBusy, ps.topic.name)
	}
	return nil
}

// prepare stores what has to exist before the producer does.
func (ps *producerSet) prepare(ctx context.Context, p *Producer) error {
	var err error
	if p.schemaVersion, err = ps.topic.env.Schemas.RegisterProducer(ctx, ps.topic.name, p.opts.Schema); err != nil {
		return err
	}
	p.opts.Schema = nil // not needed any more, and not charged
	if sub := p.opts.InitialSubscription; sub != "" && ps.topic.name.IsPersistent() {
		return ps.ensureInitialSubscription(ctx, sub)
	}
	return nil
}

// ensureInitialSubscription makes the subscription that a producer wants to be there.
func (ps *producerSet) ensureInitialSubscription(ctx context.Context, name string) error {
	if ps.topic.AutoSubscribes() {
		return ps.topic.subs.Ensure(ctx, name)
	}
	if _, err := ps.topic.subs.get(ctx, name); err != nil {
		return fmt.Errorf("%w: Could not create the initial subscription due to the auto subscription creation is not allowed", edge.ErrNotAllowed)
	}
	return nil
}

// add registers name and access.
func (ps *producerSet) add(ctx context.Context, p *Producer) error {
	ps.topic.mu.Lock()
	err := ps.checkOpenLocked()
	if err == nil {
		err = ps.topic.policies.Load().CheckProducer(ps.topic.name, &p.opts) // they may be others by now
	}
	if err == nil {
		err = ps.authorize(p)
	}
	if err == nil {
		err = ps.claimNameLocked(p)
	}
	if err != nil {
		ps.topic.mu.Unlock()
		return err
	}
	ps.topic.lastUsed = time.Now()
	if err = ps.acquireAccessLocked(p); err == nil {
		ps.topic.dedup.initSequenceLocked(p)
	}
	p.creating = p.epochPending
	becoming := p.epochPending
	ps.topic.mu.Unlock()
	if err != nil || !becoming {
		return err
	}
	return ps.persistEpoch(ctx, p)
}

// claimNameLocked frees a name for its successor, or says who holds it.
func (ps *producerSet) claimNameLocked(p *Producer) error {
	old := ps.byName[p.name]
	for _, q := range ps.waiting {
		if q.name == p.name {
			old = q
		}
	}
	if old == nil {
		return nil
	}
	if old.opts.PeerKey != nil && old.opts.PeerKey == p.opts.PeerKey && p.opts.Epoch > old.opts.Epoch {
		ps.removeLocked(old)
		return nil
	}
	return &edge.InUseError{
		Err:      edge.ErrProducerBusy,
		Resource: fmt.Sprintf("Producer with name '%s' is already connected to topic '%s'", p.name, ps.topic.name),
		Holder:   old.peer,
	}
}

// How producers come to their end: by their client, by us, or by a write that failed.

// onAppendFailed runs on the store's goroutine after an append that failed: all producers of
// the topic are closed, so that nothing overtakes what failed, and the ledger may go on.
func (ps *producerSet) onAppendFailed(cause error) {
	ps.topic.mu.Lock()
	defer ps.topic.mu.Unlock()
	if ps.failing {
		return
	}
	ps.failing = true
	ps.topic.tail.setVisible(edge.Latest) // of what has failed something may be found
	ps.topic.log.Recover(func(error) {
		ps.topic.mu.Lock()
		ps.failing = false
		ps.topic.mu.Unlock()
	})
	ps.topic.dedup.table.Rollback()
	ps.logFailureLocked(len(ps.byName)+len(ps.waiting), cause)
	ps.disconnectAllLocked(fmt.Errorf("%w: %w", edge.ErrStorage, cause))
}

// disconnectLocked closes a producer from our side, behind the answers that it is owed. Whoever
// is still adding it has the reason as its error.
func (ps *producerSet) disconnectLocked(p *Producer, reason error) {
	if p.closed {
		return
	}
	p.closeReason = reason
	ps.removeLocked(p)
	if !p.creating {
		ps.topic.log.Barrier(func(error) { p.listener.Closed(reason) })
	}
}

// disconnectAllLocked closes every producer; none that waits takes a turn.
func (ps *producerSet) disconnectAllLocked(reason error) {
	all := ps.allLocked()
	ps.waiting, ps.exclusive = nil, nil
	for _, p := range all {
		ps.disconnectLocked(p, reason)
	}
}

// removeLocked takes a producer out of the topic and lets the next in the
// queue become exclusive.
func (ps *producerSet) removeLocked(p *Producer) {
	if p.closed {
		return
	}
	p.closed = true
	ps.topic.lastUsed = time.Now()
	if p.throttled > 0 {
		ps.topic.publishLimiter.Load().dropProducer(p)
	}
	if p.seq != nil {
		p.seq.Release()
		ps.topic.dedup.enforceSequenceLimitLocked()
	}
	if ps.byName[p.name] == p {
		delete(ps.byName, p.name)
		ps.byName = memory.ShrinkMap(ps.byName, &ps.topic.peaks.producers)
	}
	for i, q := range ps.waiting {
		if q == p {
			ps.waiting = append(ps.waiting[:i], ps.waiting[i+1:]...)
			break
		}
	}
	if ps.exclusive == p {
		ps.exclusive = nil
	}
	ps.promoteWaitingLocked()
}

func (ps *producerSet) allLocked() []*Producer {
	all := make([]*Producer, 0, len(ps.byName)+len(ps.waiting))
	for _, p := range ps.byName {
		all = append(all, p)
	}
	return append(all, ps.waiting...)
}
