package dedup

import (
	"cmp"

	"wayside/edge"
)

// sequenceBytes estimates the memory of a sequence and its map entry, without strings.
const sequenceBytes = 160

// Sequence is what deduplication knows of a producer name (protocol 3.18).
type Sequence struct {
	pushed    int64 // highest handed to the ledger
	persisted int64 // highest that is durable
	chunk     chunkProgress
	generated bool  // the broker made the name up
	users     int   // producers that have it
	lastUsed  int64 // when the last one came, in the order of coming; below zero before the load
}

// Release goes with a producer that has the name.
func (s *Sequence) Release() { s.users-- }

// chunkProgress is the newest chunk that was pushed and the newest that is durable.
type chunkProgress struct {
	uuid              string
	pushed, persisted int32
}

// admit decides whether a message is new for its producer name and notes it as
// pushed. A duplicate is told by the sequence that has to be durable before it may
// be called one. Only the last chunk of a message moves the sequence; the others
// are told apart by their number.
func (s *Sequence) admit(meta *edge.EntryMetadata) (duplicate bool) {
	if meta.Marker != 0 {
		return false
	}
	if meta.Chunk.SharesSequence() {
		if meta.SequenceID <= s.pushed {
			return true
		}
		if s.chunk.uuid == meta.Chunk.UUID {
			if meta.Chunk.ID <= s.chunk.pushed {
				return true
			}
			s.chunk.pushed = meta.Chunk.ID
			return false
		}
		s.chunk = chunkProgress{meta.Chunk.UUID, meta.Chunk.ID, -1}
		return false
	}
	if meta.SequenceID <= s.pushed {
		return true
	}
	s.pushed = max(meta.HighestSequenceID, meta.SequenceID)
	return false
}

// HasNewMessages reports whether a duplicate is a batch that does not end with what is known.
func (s *Sequence) HasNewMessages(meta *edge.EntryMetadata) bool {
	return !meta.Chunk.IsChunk() && meta.HighestSequenceID > s.pushed
}

// MarkPersisted notes a message as durable.
func (s *Sequence) MarkPersisted(meta *edge.EntryMetadata) {
	if meta.Marker != 0 {
		return
	}
	if meta.Chunk.SharesSequence() {
		if s.chunk.uuid == meta.Chunk.UUID {
			s.chunk.persisted = max(s.chunk.persisted, meta.Chunk.ID)
		}
		return
	}
	s.persisted = max(s.persisted, meta.HighestSequenceID, meta.SequenceID)
}

// IsPersisted reports whether what a message repeats is durable.
func (s *Sequence) IsPersisted(meta *edge.EntryMetadata) bool {
	if meta.SequenceID <= s.persisted {
		return true
	}
	return meta.Chunk.SharesSequence() && s.chunk.uuid == meta.Chunk.UUID && meta.Chunk.ID <= s.chunk.persisted
}

// Rollback forgets what was pushed and did not become durable.
func (s *Sequence) Rollback() {
	s.pushed = s.persisted
	s.chunk.pushed = s.chunk.persisted
}

// compare orders names by how soon they are to be forgotten.
func (s *Sequence) compare(o *Sequence) int {
	switch {
	case s.generated && !o.generated:
		return -1
	case o.generated && !s.generated:
		return 1
	}
	return cmp.Compare(s.lastUsed, o.lastUsed)
}

// bytes estimates the memory of the sequence of a producer name.
func (s *Sequence) bytes(name string) int64 {
	return sequenceBytes + 2*int64(len(name)+len(s.chunk.uuid))
}

// LastPushed returns the highest sequence ID that was handed to the log, or -1.
func (s *Sequence) LastPushed() int64 { return s.pushed }
