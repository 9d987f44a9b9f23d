package topic

import (
	"fmt"

	"wayside/edge"
	"wayside/edge/internal/dedup"
	"wayside/edge/memory"
)

// deduplicator keeps a topic's table of producer sequences in step with its producers, its policies
// and its memory limit. Topic.mu guards it.
type deduplicator struct {
	topic *Topic
	table *dedup.Table
}

// load reads the stored sequences. It does so even if deduplication is off, because a single
// producer can request it.
func (d *deduplicator) load() error {
	states, err := d.topic.log.Sequences()
	if err != nil {
		return fmt.Errorf("read sequences: %w", err)
	}

	d.table = dedup.NewTable(states)

	return nil
}

// generated reports whether the broker generated the producer's name, now or before a reconnect.
func (p *Producer) generated() bool { return p.opts.Name == "" || !p.opts.UserProvided }

// initSequenceLocked starts deduplication for a new producer. If deduplication is off, it drops the
// stored sequence of the name instead, because the producer may restart its sequence IDs.
func (d *deduplicator) initSequenceLocked(p *Producer) {
	off := (!d.enabled() && !p.opts.Deduplicate) || p.opts.Unsequenced || !d.topic.name.IsPersistent()
	// A newly generated name has a sequence only if a client guessed it in advance.
	if off || p.opts.Name == "" {
		d.dropSequencesLocked(d.table.Sources(p.key))
	}

	if off {
		return
	}

	d.acquireSequenceLocked(p)
	p.lastSequence = p.seq.LastPushed()
}

// acquireSequenceLocked starts tracking the producer's sequence IDs.
func (d *deduplicator) acquireSequenceLocked(p *Producer) {
	if !d.table.Has(p.key) {
		// Long names reach their part of the topic's memory before they reach edge.MaxSequences.
		d.evictSequencesLocked(d.table.Overflow(d.topic.env.limiter.Budget().ProducerNames))
		d.table.SetFrozen(d.pinnedMemoryFull())
	}

	p.seq = d.table.Acquire(p.key, p.generated())
	d.topic.chargeLocked()
}

// applyPolicy applies a changed deduplication policy to the connected producers. Messages published
// before deduplication was enabled are not tracked.
func (d *deduplicator) applyPolicy() {
	d.topic.mu.Lock()
	defer d.topic.mu.Unlock()

	on := d.enabled() && d.topic.name.IsPersistent()
	for _, p := range d.topic.producers.allLocked() {
		switch {
		case on && p.seq == nil && !p.opts.Unsequenced:
			d.acquireSequenceLocked(p)
		case !on && p.seq != nil && !p.opts.Deduplicate:
			p.seq.Release()
			p.seq = nil
		}
	}
}

// enabled reports whether deduplication is on for all producers of the topic.
func (d *deduplicator) enabled() bool {
	if policy := d.topic.policies.Load().Deduplication; policy != nil {
		return *policy
	}

	return d.topic.env.cfg.Deduplication
}

// pinnedMemoryFull reports whether the topic is pinned, and its owner may pin no more memory.
func (d *deduplicator) pinnedMemoryFull() bool {
	t := d.topic
	return t.isPinned() && !t.env.limiter.Pinned().HasRoomFor(t.memory.Owner(), memory.KindTopics)
}

// enforceSequenceLimitLocked drops unused names to make up for those that were added while
// pinned memory was full. Producers are not refused then, and their names outlive them.
func (d *deduplicator) enforceSequenceLimitLocked() {
	if d.topic.closed != nil || !d.pinnedMemoryFull() {
		return
	}

	names := d.table.Excess()
	if len(names) == 0 {
		return
	}

	d.evictSequencesLocked(names)
	d.topic.env.logLimiter.Warn(d.topic.name.String(),
		"memory is full; dropped the deduplication state of unused producer names; raise limits.memory",
		"topic", d.topic.name.String(), "names", len(names))
}

// EvictGeneratedNames drops the generated producer names that are not in use, except for the
// most recent ones, whose clients may be reconnecting. Every short-lived producer without a name
// leaves one behind, which would otherwise fill the memory of a topic that is never idle.
func (t *Topic) EvictGeneratedNames() {
	t.mu.Lock()
	defer t.mu.Unlock()

	names := t.dedup.table.StaleGenerated()
	if t.closed != nil || len(names) == 0 {
		return
	}

	t.dedup.evictSequencesLocked(names)
	t.env.cfg.Logger.Info("memory is low; dropped the deduplication state of old generated producer names",
		"topic", t.name.String(), "names", len(names))
}

// StoredSequence returns the highest sequence ID that is durable under an edge.ProducerKey, or -1.
// Unlike Producer.LastSequence, it is available while a quota refuses producers.
func (t *Topic) StoredSequence(key string) int64 {
	t.mu.Lock()
	defer t.mu.Unlock()

	return t.dedup.table.Persisted(key)
}

// ForgetProducer drops the deduplication state of a name that has no producer and will not be used
// again. The state of internal names is never evicted otherwise. It does not wait for the commit.
func (t *Topic) ForgetProducer(name string) {
	t.mu.Lock()
	defer t.mu.Unlock()

	if t.closed == nil && t.dedup.table.Has(name) && t.producers.byName[name] == nil {
		t.dedup.dropSequencesLocked([]string{name})
	}
}

// evictSequencesLocked drops and counts names that exceed a limit.
func (d *deduplicator) evictSequencesLocked(names []string) {
	d.topic.env.evictedNames.Add(int64(len(names)))
	d.dropSequencesLocked(names)
}

func (d *deduplicator) dropSequencesLocked(names []string) {
	if len(names) == 0 {
		return
	}

	d.table.Remove(names)
	d.topic.chargeLocked()
	d.topic.log.DropSequences(names, func(error) {})
}

// recordDuplicate counts a dropped duplicate. mixed means that it was a batch that also contained
// new messages, which were dropped with it.
//
// Duplicates from a reconnecting producer are expected and not logged. A new producer that starts
// below its last sequence ID, such as a device that counts from zero after a reboot, loses
// everything it publishes, so that case is logged.
func (p *Producer) recordDuplicate(meta *edge.EntryMetadata, mixed bool) {
	env := p.topic.env
	env.duplicates.Add(int64(meta.Messages))
	if p.opts.Deduplicate || (p.opts.Epoch > 0 && !mixed) {
		return
	}

	msg := "dropped messages with duplicate sequence IDs from a new producer"
	if mixed {
		msg = "dropped a batch with new messages because it starts with duplicate sequence IDs"
	}

	name := p.topic.name.String()
	env.logLimiter.Warn(name+" "+p.name, msg,
		"topic", name, "producer", p.name, "first", meta.SequenceID,
		"last", max(meta.HighestSequenceID, meta.SequenceID), "last_stored", p.lastSequence)
}
