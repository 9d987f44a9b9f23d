package dedup

import (
	"cmp"

	"wayside/edge"
)

// sequenceBytes estimates the memory of a sequence and its map entry, without strings.
const sequenceBytes = 160

// Sequence is the deduplication state of one producer name.
type Sequence struct {
	pushed    int64 // highest sequence ID passed to the log
	persisted int64 // highest durable sequence ID
	chunk     chunkProgress
	generated bool  // the broker generated the name
	users     int   // connected producers with the name
	lastUsed  int64 // Table.lruClock at the last Acquire; negative if not used since loading
}

// Release undoes Table.Acquire when a producer closes.
func (s *Sequence) Release() { s.users-- }

// chunkProgress holds the last pushed and the last durable chunk ID of a chunked message.
type chunkProgress struct {
	uuid              string
	pushed, persisted int32
}

// admit reports whether a message is a duplicate, and otherwise records it as pushed. Only the last
// chunk of a message advances the sequence; earlier chunks are compared by chunk ID.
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

// HasNewMessages reports whether a duplicate is a batch that extends beyond the last pushed
// sequence ID.
func (s *Sequence) HasNewMessages(meta *edge.EntryMetadata) bool {
	return !meta.Chunk.IsChunk() && meta.HighestSequenceID > s.pushed
}

// MarkPersisted records that a message is durable.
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

// IsPersisted reports whether the original of a duplicate is durable.
func (s *Sequence) IsPersisted(meta *edge.EntryMetadata) bool {
	if meta.SequenceID <= s.persisted {
		return true
	}

	return meta.Chunk.SharesSequence() && s.chunk.uuid == meta.Chunk.UUID && meta.Chunk.ID <= s.chunk.persisted
}

// Rollback forgets the messages that were pushed but not persisted.
func (s *Sequence) Rollback() {
	s.pushed = s.persisted
	s.chunk.pushed = s.chunk.persisted
}

// compare orders sequences for eviction.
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
