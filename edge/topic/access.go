package topic

import (
	"context"
	"fmt"

	"wayside/edge"
)

// producerSet holds the producers of a topic and enforces their access modes. Topic.mu guards it.
type producerSet struct {
	topic     *Topic
	producers map[string]*Producer
	queue     []*Producer // waiting to become exclusive
	owner     *Producer   // the exclusive producer, or nil
	failing   bool        // an append has failed and Log.Recover is queued
	failures  quietly
}

// accessLocked admits a producer by its mode, or puts it into the queue. becoming is
// set when it is to be the owner, whose epoch has to be written first.
func (ps *producerSet) accessLocked(p *Producer) error {
	taken := ps.owner != nil || len(ps.queue) > 0
	switch p.opts.Access {
	case edge.AccessShared:
		if taken {
			return fmt.Errorf("%w: Topic has an existing exclusive producer: %s", edge.ErrProducerBusy, ps.ownerName())
		}
		ps.producers[p.name] = p
		p.epoch = ps.topic.state.Epoch - 1 // shared ones are told it too (watched on 4.0.7)
		return nil
	case edge.AccessExclusive:
		if taken {
			return fmt.Errorf("%w: Topic has an existing exclusive producer: %s", edge.ErrFenced, ps.ownerName())
		}
		if len(ps.producers) > 0 {
			return fmt.Errorf("%w: Topic has existing shared producers", edge.ErrFenced)
		}
	case edge.AccessWait:
		if taken || len(ps.producers) > 0 {
			ps.queue = append(ps.queue, p)
			return nil
		}
	case edge.AccessFence:
		if err := ps.epochAllowsLocked(p); err != nil {
			return err
		}
		ps.kickAllLocked(fmt.Errorf("%w: Fenced out", edge.ErrFenced))
	default:
		return fmt.Errorf("%w: unknown access mode %d", edge.ErrBadRequest, int(p.opts.Access))
	}
	return ps.claimLocked(p)
}

// ownerName is what 4.0.7 calls the owner, "null" while there are only waiters.
func (ps *producerSet) ownerName() string {
	if ps.owner == nil {
		return "null"
	}
	return ps.owner.name
}

func (ps *producerSet) epochAllowsLocked(p *Producer) error {
	if current := ps.topic.state.Epoch - 1; p.opts.HasTopicEpoch && p.opts.TopicEpoch < current {
		return fmt.Errorf("%w: Topic epoch has already moved. Current epoch: %d, Producer epoch: %d", edge.ErrFenced, current, p.opts.TopicEpoch)
	}
	return nil
}

// claimLocked makes a producer the owner; become has to follow outside the lock.
func (ps *producerSet) claimLocked(p *Producer) error {
	if err := ps.epochAllowsLocked(p); err != nil {
		return err
	}
	if p.opts.HasTopicEpoch {
		ps.topic.state.Epoch = p.opts.TopicEpoch + 1
	} else {
		ps.topic.state.Epoch++
	}
	p.epoch = ps.topic.state.Epoch - 1
	p.becoming = true
	ps.owner = p
	ps.producers[p.name] = p
	return nil
}

// become writes the new epoch; the owner may publish once it is durable.
func (ps *producerSet) become(ctx context.Context, p *Producer) error {
	err := ps.topic.saveState(ctx)
	ps.topic.mu.Lock()
	defer ps.topic.mu.Unlock()
	p.becoming, p.unborn = false, false
	if p.reason != nil {
		return p.reason
	}
	if err != nil {
		ps.removeProducerLocked(p)
	}
	return err
}

// nextOwnerLocked lets the first of the queue become the owner.
func (ps *producerSet) nextOwnerLocked() {
	if ps.owner != nil || ps.topic.closed != nil || ps.topic.state.Terminated || len(ps.producers) > 0 {
		return
	}
	for len(ps.queue) > 0 {
		p := ps.queue[0]
		ps.queue = ps.queue[1:]
		if err := ps.claimLocked(p); err != nil {
			ps.kickLocked(p, err)
			continue
		}
		if !ps.topic.name.IsPersistent() {
			// There is no epoch to save, and this ledger would run the callback with t.mu held.
			ps.succeedLocked(p, nil)
			return
		}
		ps.topic.ledger.SetProperties(ps.topic.state.encode(), func(err error) {
			ps.topic.mu.Lock()
			defer ps.topic.mu.Unlock()
			ps.succeedLocked(p, err)
		})
		return
	}
}

// succeedLocked grants exclusive access to a waiting producer, or closes it if saving
// its epoch failed with err.
func (ps *producerSet) succeedLocked(p *Producer, err error) {
	p.becoming = false
	switch {
	case p.closed: // told already
	case err != nil:
		ps.kickLocked(p, fmt.Errorf("%w: %w", edge.ErrStorage, err))
	default:
		p.end.Ready(p.epoch)
	}
}
