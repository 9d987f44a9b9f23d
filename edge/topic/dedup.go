package topic

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"wayside/edge"
	"wayside/edge/memory"
)

// sequence is what deduplication knows of a producer name (protocol 3.18).
type sequence struct {
	pushed    int64 // highest handed to the ledger
	persisted int64 // highest that is durable
	chunk     chunkProgress
	generated bool  // the broker made the name up
	users     int   // producers that have it
	used      int64 // when the last one came, in the order of coming; below zero before the load
}

// let goes with a producer that has the name.
func (s *sequence) let() { s.users-- }

// chunkProgress is the newest chunk that was pushed and the newest that is durable.
type chunkProgress struct {
	uuid              string
	pushed, persisted int32
}

// loadSequences reads them also where the broker does not deduplicate: a single
// producer may ask for it, and then they are stored.
func (t *Topic) loadSequences() error {
	states, err := t.ledger.Sequences()
	if err != nil {
		return fmt.Errorf("read sequences: %w", err)
	}
	for name, s := range states {
		t.sequences[name] = &sequence{
			pushed: s.Highest, persisted: s.Highest,
			chunk:     chunkProgress{s.ChunkUUID, s.ChunkID, s.ChunkID},
			generated: s.Generated, used: -s.Idle - 1,
		}
		t.sequenceMemory += t.sequences[name].bytes(name)
	}
	return nil
}

// generated reports whether the broker made the producer's name up, now or before it
// came back.
func (p *Producer) generated() bool { return p.opts.Name == "" || !p.opts.UserProvided }

// useSequenceLocked lets a producer's sequences be looked at where deduplication is on.
// Where it is not, what was known of the name holds no longer: what it publishes now
// may count from the start.
func (t *Topic) useSequenceLocked(p *Producer) {
	off := !t.deduplicates() && !p.opts.Deduplicate || !t.name.IsPersistent()
	// A newly generated name has a sequence only if a client guessed it in advance.
	if (off || p.opts.Name == "") && t.sequences[p.name] != nil {
		t.dropSequencesLocked([]string{p.name})
	}
	if off {
		return
	}
	t.takeSequenceLocked(p)
	p.last = p.seq.pushed
}

// takeSequenceLocked lets what the producer publishes from now on count.
func (t *Topic) takeSequenceLocked(p *Producer) {
	s := t.sequences[p.name]
	if s == nil {
		// Long names reach half of the topic's memory before they reach MaxSequences.
		if len(t.sequences) >= edge.MaxSequences || len(t.sequences) > forgetAtOnce && t.sequenceMemory > t.account.Limit()/2 {
			t.forgetSequencesLocked()
		}
		if !t.pinnedMemoryFull() {
			t.sequenceLimit = 0
		} else if t.sequenceLimit == 0 {
			t.sequenceLimit = max(t.sequenceMemory, minSequenceLimit)
		}
		s = &sequence{pushed: -1, persisted: -1}
		t.sequences[p.name] = s
		t.sequenceMemory += s.bytes(p.name)
		t.accountLocked()
	}
	t.comings++
	s.generated, s.used = p.generated(), t.comings
	s.users++
	p.seq = s
}

// adoptDeduplication lets a rule that was changed hold for the producers that are there.
// What they published before it was switched on is not known.
func (t *Topic) adoptDeduplication() {
	t.mu.Lock()
	defer t.mu.Unlock()
	on := t.deduplicates() && t.name.IsPersistent()
	for _, p := range t.allProducersLocked() {
		switch {
		case on && p.seq == nil:
			t.takeSequenceLocked(p)
		case !on && p.seq != nil && !p.opts.Deduplicate:
			p.seq.let()
			p.seq = nil
		}
	}
}

// deduplicates reports whether sequences count on this topic, whoever publishes.
func (t *Topic) deduplicates() bool {
	if rule := t.policies.Load().Deduplication; rule != nil {
		return *rule
	}
	return t.env.cfg.Deduplication
}

// forgetAtOnce is how many names are forgotten together, so that a producer more than
// there may be does not have all of them looked through each time.
const forgetAtOnce = edge.MaxSequences / 100

// forgetSequencesLocked drops some of the names that are not in use.
func (t *Topic) forgetSequencesLocked() {
	idle := t.idleNamesLocked()
	t.evictSequencesLocked(idle[:min(len(idle), forgetAtOnce)])
}

// minSequenceLimit is the memory for producer names, in bytes, that a topic may always use.
const minSequenceLimit = 1 << 10

func (t *Topic) pinnedMemoryFull() bool {
	used, limit := t.env.limiter.Pinned().Usage()
	return used > limit && t.isPinned()
}

// enforceSequenceLimitLocked drops unused names to make up for those that were added while
// pinned memory was full. Producers are not refused then, and their names outlive them.
func (t *Topic) enforceSequenceLimitLocked() {
	excess := t.sequenceMemory - t.sequenceLimit
	if t.sequenceLimit == 0 || excess <= 0 || t.closed != nil || !t.pinnedMemoryFull() {
		return
	}
	var names []string
	for _, name := range t.idleNamesLocked() {
		if excess > 0 && !strings.HasPrefix(name, edge.InternalProducerPrefix) {
			names, excess = append(names, name), excess-t.sequences[name].bytes(name)
		}
	}
	if len(names) == 0 {
		return
	}
	t.evictSequencesLocked(names)
	t.sequences = memory.ShrinkMap(t.sequences, &t.peaks.sequences)
	t.env.droppedNames.About(t.name.String(), "memory is full; dropped the deduplication state of unused producer names; raise limits.memory",
		"topic", t.name.String(), "names", len(names))
}

// idleNamesLocked lists the names that are not in use: first the generated ones, then the least
// recently used.
func (t *Topic) idleNamesLocked() []string {
	type named struct {
		name string
		*sequence
	}
	var idle []named
	for name, s := range t.sequences {
		if s.users == 0 {
			idle = append(idle, named{name, s})
		}
	}
	slices.SortFunc(idle, func(a, b named) int { return a.compare(b.sequence) })
	var names []string
	for _, s := range idle {
		names = append(names, s.name)
	}
	return names
}

// EvictGeneratedNames drops the generated producer names that are not in use, except for the
// most recent ones, whose clients may be reconnecting. Every short-lived producer without a name
// leaves one behind, which would otherwise fill the memory of a topic that is never idle.
func (t *Topic) EvictGeneratedNames() {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.closed != nil || len(t.sequences) < 2*forgetAtOnce {
		return
	}
	var names []string
	for name, s := range t.sequences {
		if s.generated && s.users == 0 {
			names = append(names, name)
		}
	}
	if len(names) < 2*forgetAtOnce {
		return
	}
	slices.SortFunc(names, func(a, b string) int { return t.sequences[a].compare(t.sequences[b]) })
	names = names[:len(names)-forgetAtOnce]
	t.evictSequencesLocked(names)
	t.sequences = memory.CompactMap(t.sequences)
	t.env.cfg.Logger.Info("memory is low; dropped the deduplication state of old generated producer names", "topic", t.name.String(), "names", len(names))
}

// compare orders names by how soon they are to be forgotten.
func (s *sequence) compare(o *sequence) int {
	switch {
	case s.generated && !o.generated:
		return -1
	case o.generated && !s.generated:
		return 1
	}
	return cmp.Compare(s.used, o.used)
}

// evictSequencesLocked drops and counts names that exceed a limit.
func (t *Topic) evictSequencesLocked(names []string) {
	t.env.evictedNames.Add(int64(len(names)))
	t.dropSequencesLocked(names)
}

func (t *Topic) dropSequencesLocked(names []string) {
	if len(names) == 0 {
		return
	}
	for _, name := range names {
		t.sequenceMemory -= t.sequences[name].bytes(name)
		delete(t.sequences, name)
	}
	t.accountLocked()
	t.ledger.DropSequences(names, func(error) {})
}

// bytes estimates the memory of the sequence of a producer name.
func (s *sequence) bytes(name string) int64 {
	return sequenceBytes + 2*int64(len(name)+len(s.chunk.uuid))
}

// admitSequenceLocked calls s.admit and charges the chunk id that it may keep.
func (t *Topic) admitSequenceLocked(s *sequence, f *edge.EntryMetadata) (duplicate bool) {
	before := s.bytes("")
	duplicate = s.admit(f)
	if growth := s.bytes("") - before; growth != 0 {
		t.sequenceMemory += growth
		t.accountLocked()
	}
	return duplicate
}

// admit decides whether a message is new for its producer name and notes it as
// pushed. A duplicate is told by the sequence that has to be durable before it may
// be called one. Only the last chunk of a message moves the sequence; the others
// are told apart by their number.
func (s *sequence) admit(f *edge.EntryMetadata) (duplicate bool) {
	if f.Marker != 0 {
		return false
	}
	if f.Chunk.SharesSequence() {
		if f.SequenceID <= s.pushed {
			return true
		}
		if s.chunk.uuid == f.Chunk.UUID {
			if f.Chunk.ID <= s.chunk.pushed {
				return true
			}
			s.chunk.pushed = f.Chunk.ID
			return false
		}
		s.chunk = chunkProgress{f.Chunk.UUID, f.Chunk.ID, -1}
		return false
	}
	if f.SequenceID <= s.pushed {
		return true
	}
	s.pushed = max(f.HighestSequenceID, f.SequenceID)
	return false
}

// goesBeyond reports whether a duplicate is a batch that does not end with what is known.
func (s *sequence) goesBeyond(f *edge.EntryMetadata) bool {
	return !f.Chunk.IsChunk() && f.HighestSequenceID > s.pushed
}

// settled notes a message as durable.
func (s *sequence) settled(f *edge.EntryMetadata) {
	if f.Marker != 0 {
		return
	}
	if f.Chunk.SharesSequence() {
		if s.chunk.uuid == f.Chunk.UUID {
			s.chunk.persisted = max(s.chunk.persisted, f.Chunk.ID)
		}
		return
	}
	s.persisted = max(s.persisted, f.HighestSequenceID, f.SequenceID)
}

// covers reports whether what a message repeats is durable.
func (s *sequence) covers(f *edge.EntryMetadata) bool {
	if f.SequenceID <= s.persisted {
		return true
	}
	return f.Chunk.SharesSequence() && s.chunk.uuid == f.Chunk.UUID && f.Chunk.ID <= s.chunk.persisted
}

// fallBack forgets what was pushed and did not become durable.
func (s *sequence) fallBack() {
	s.pushed = s.persisted
	s.chunk.pushed = s.chunk.persisted
}
