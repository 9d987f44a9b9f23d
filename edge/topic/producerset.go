package topic

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"time"

	"wayside/edge"
	"wayside/edge/catalog"
	"wayside/edge/memory"
)

// producerSet holds the producers of a topic and enforces their access modes. Topic.mu guards it.
type producerSet struct {
	topic     *Topic
	byName    map[string]*Producer    // the key is Producer.key
	waiting   []*Producer             // waiting to become exclusive
	exclusive *Producer               // the exclusive producer, or nil
	held      map[string]heldProducer // by Producer.key
	failing   bool                    // an append has failed and Log.Recover is queued
}

// acquireAccessLocked admits or queues a producer according to its access mode. If the producer
// becomes exclusive, p.epochPending is set and the caller must save the epoch.
func (ps *producerSet) acquireAccessLocked(p *Producer) error {
	taken := ps.exclusive != nil || len(ps.waiting) > 0
	switch p.opts.Access {
	case edge.AccessShared:
		if taken {
			return edge.WithHint(edge.ErrProducerBusy, "Topic has an existing exclusive producer: %s",
				ps.exclusiveName())
		}

		ps.byName[p.key] = p
		p.epoch = ps.topic.state.Epoch - 1 // Pulsar 4.0.7 also reports it to shared producers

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

// exclusiveName returns the exclusive producer's name or, like Pulsar 4.0.7, "null" if there are
// only waiting producers.
func (ps *producerSet) exclusiveName() string {
	if ps.exclusive == nil {
		return "null"
	}

	return ps.exclusive.name
}

func (ps *producerSet) checkEpochLocked(p *Producer) error {
	if current := ps.topic.state.Epoch - 1; p.opts.HasTopicEpoch && p.opts.TopicEpoch < current {
		return fmt.Errorf("%w: Topic epoch has already moved. Current epoch: %d, Producer epoch: %d",
			edge.ErrFenced, current, p.opts.TopicEpoch)
	}

	return nil
}

// makeExclusiveLocked makes p the exclusive producer. The caller must then save the new epoch.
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
	ps.byName[p.key] = p

	return nil
}

// persistEpoch saves the new topic epoch. The exclusive producer may publish once it is durable.
func (ps *producerSet) persistEpoch(ctx context.Context, p *Producer) error {
	err := ps.topic.saveState(ctx)
	ps.topic.mu.Lock()
	defer ps.topic.mu.Unlock()

	p.epochPending = false
	p.creating = false
	if p.closeReason != nil {
		return p.closeReason
	}

	if err != nil {
		ps.removeLocked(p)
	}

	return err
}

// promoteWaitingLocked makes the first waiting producer exclusive if the topic has no other
// producer.
func (ps *producerSet) promoteWaitingLocked() {
	taken := ps.exclusive != nil || len(ps.byName) > 0
	if taken || ps.topic.closed != nil || ps.topic.state.Terminated {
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
			// There is no epoch to save, and this log would run the callback with Topic.mu held.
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
	case p.closed: // already notified
	case err != nil:
		ps.disconnectLocked(p, fmt.Errorf("%w: %w", edge.ErrStorage, err))
	default:
		p.listener.Ready(p.epoch)
	}
}

// checkOpenLocked returns an error if the topic accepts no new producers.
func (ps *producerSet) checkOpenLocked() error {
	switch {
	case ps.topic.closed != nil:
		return ps.topic.closed
	case ps.topic.state.Terminated:
		return fmt.Errorf("%w: %s", edge.ErrTerminated, ps.topic.name)
	case ps.countLocked() >= catalog.EffectiveLimit(ps.topic.policies.Load().Producers,
		ps.topic.env.cfg.ProducersPerTopic):
		ps.topic.noteLimit("maxProducersPerTopic")
		return edge.WithHint(edge.ErrProducerBusy, "Topic '%s' reached max producers limit", ps.topic.name)
	}

	return nil
}

// noteLimit reports to health that a policy has refused a client. The client gets Pulsar's error instead of this one.
func (t *Topic) noteLimit(policy string) {
	_ = t.env.Pressure.LimitReached("%s has reached its %s; close or delete some, or raise that policy", t.name, policy)
}

// prepare stores the producer's schema and initial subscription.
func (ps *producerSet) prepare(ctx context.Context, p *Producer) error {
	var err error
	if p.schemaVersion, err = ps.topic.env.Schemas.RegisterProducer(ctx, ps.topic.name, p.opts.Schema); err != nil {
		return err
	}

	p.opts.Schema = nil // no longer needed, and not charged
	if sub := p.opts.InitialSubscription; sub != "" && ps.topic.name.IsPersistent() {
		return ps.ensureInitialSubscription(ctx, sub)
	}

	return nil
}

// ensureInitialSubscription creates the producer's initial subscription if it is missing.
func (ps *producerSet) ensureInitialSubscription(ctx context.Context, name string) error {
	if ps.topic.AutoSubscribes() {
		return ps.topic.subs.Ensure(ctx, name)
	}

	if _, err := ps.topic.subs.get(ctx, name); err != nil {
		return fmt.Errorf(
			"%w: Could not create the initial subscription due to the auto subscription creation is not allowed",
			edge.ErrNotAllowed)
	}

	return nil
}

// add claims the producer's name and access mode.
func (ps *producerSet) add(ctx context.Context, p *Producer) error {
	ps.topic.mu.Lock()
	err := ps.checkOpenLocked()
	if err == nil {
		err = ps.topic.policies.Load().CheckProducer(ps.topic.name, &p.opts) // the policies may have changed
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
		p.user = ps.topic.account.AddUser(memory.OwnerFrom(ctx))
	}

	p.creating = p.epochPending
	exclusive := p.epochPending
	ps.topic.mu.Unlock()
	if err != nil || !exclusive {
		return err
	}

	return ps.persistEpoch(ctx, p)
}

// claimNameLocked replaces an earlier epoch of the same producer, or returns an *edge.InUseError if
// another producer of the role has the name.
func (ps *producerSet) claimNameLocked(p *Producer) error {
	old := ps.byName[p.key]
	for _, q := range ps.waiting {
		if q.key == p.key {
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

// onAppendFailed runs on the store's goroutine after a failed append. It disconnects all producers,
// so that no message overtakes the failed one, and then lets the log recover.
func (ps *producerSet) onAppendFailed(cause error) {
	ps.topic.mu.Lock()
	defer ps.topic.mu.Unlock()

	if ps.failing {
		return
	}

	ps.failing = true
	ps.topic.tail.setVisible(edge.Latest) // some of the failed entries may have been stored
	ps.topic.log.Recover(func(error) {
		ps.topic.mu.Lock()
		ps.failing = false
		ps.topic.mu.Unlock()
	})
	ps.topic.dedup.table.Rollback()
	ps.logFailureLocked(ps.countLocked(), cause)
	ps.disconnectAllLocked(fmt.Errorf("%w: %w", edge.ErrStorage, cause))
}

// disconnectLocked closes a producer and notifies its listener after all pending responses. If
// AddProducer has not returned yet, it returns reason instead.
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

// disconnectAllLocked closes all producers without promoting a waiting one.
func (ps *producerSet) disconnectAllLocked(reason error) {
	all := ps.allLocked()
	ps.waiting = nil
	ps.exclusive = nil
	for _, p := range all {
		ps.disconnectLocked(p, reason)
	}
}

// removeLocked removes a producer and promotes the next waiting one.
func (ps *producerSet) removeLocked(p *Producer) {
	if p.closed {
		return
	}

	p.closed = true
	p.user.Remove()
	ps.topic.lastUsed = time.Now()
	if p.throttled > 0 {
		ps.topic.publishLimiter.Load().dropProducer(p)
	}

	if p.seq != nil {
		p.seq.Release()
		ps.topic.dedup.enforceSequenceLimitLocked()
	}

	if ps.byName[p.key] == p {
		delete(ps.byName, p.key)
		ps.byName = memory.ShrinkMap(ps.byName, &ps.topic.peaks.producers)
	}

	ps.waiting = slices.DeleteFunc(ps.waiting, func(q *Producer) bool { return q == p })
	if ps.exclusive == p {
		ps.exclusive = nil
	}

	ps.promoteWaitingLocked()
}

func (ps *producerSet) countLocked() int { return len(ps.byName) + len(ps.waiting) }

func (ps *producerSet) allLocked() []*Producer {
	all := slices.AppendSeq(make([]*Producer, 0, ps.countLocked()), maps.Values(ps.byName))
	return append(all, ps.waiting...)
}
