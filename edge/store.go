package edge

import "strconv"

// Store keeps the logs of all topics durable. Its methods are safe for concurrent use.
// Those that take a done callback never wait for the disk.
type Store interface {
	// Summaries tells of every topic, open or not.
	Summaries() []TopicSummary
	// OpenLog opens a topic's ledger and creates it, with a new birth id, if
	// need be. A ledger is opened once; Ledger.Close lets it be opened again.
	// reserved names cursors that the creating commit makes at the earliest position.
	OpenLog(name TopicName, reserved []string) (Log, error)
	// DeleteLog removes a topic with everything in it, open or not. Ids handed
	// out before are not handed out again. Unknown names are no error.
	DeleteLog(name TopicName, done func(error))
	// Retain tells whose entries have to stay though every cursor has acknowledged them;
	// before that is known all do. Trim lets them go all the same. keeps is asked on the
	// store's goroutine and must not wait.
	Retain(keeps func(TopicName) bool)
	KV
	// Stats is a snapshot of the whole store.
	Stats() StoreStats
	// Close drains what is queued, commits and closes the files.
	Close() error
}

// MaxValueKey and MaxValue bound a value's key and the value itself, in bytes.
const (
	MaxValueKey = 1 << 10
	MaxValue    = 1 << 20
)

// KV are small values by key, for what exists besides messages. What is beyond
// MaxValueKey or MaxValue is refused with ErrBadRequest.
type KV interface {
	// ScanValues visits keys with the prefix in order until visit returns false.
	ScanValues(prefix string, visit func(key string, value []byte) bool) error
	// PutValue sets a value, or removes it when value is nil. done runs like those of Append.
	PutValue(key string, value []byte, done func(error))
}

// Log is one topic's ordered list of ledgers, together with its cursors and producer state.
//
// Methods that take a done callback queue a change and return without waiting. The callback
// runs on the store's goroutine once the change is synced or has failed. It must not block,
// and must not call a method of the log that reads from the store.
type Log interface {
	Appender
	Reader
	CursorStore
	ProducerStore

	// IncarnationID distinguishes the log from every earlier log of the same name, on any disk.
	// A log that was restored from a copy or repaired gets a related ID; see SameLineage.
	IncarnationID() string
	// Trim deletes the closed ledgers that end before the position.
	Trim(before Position, done func(error))
	// Roll closes the open ledger, unless it is empty, so that Trim can delete it.
	Roll(done func(error))
	// Properties returns the value of the last SetProperties, or nil.
	Properties() ([]byte, error)
	// SetProperties stores the topic's own state as opaque bytes, at most MaxProperties.
	SetProperties(value []byte, done func(error))
	// Close writes the dirty cursors and frees the log's memory, after all queued changes.
	Close(done func(error))
}

// Appender adds entries to a log. Its callbacks run in call order.
//
// After a failed Append, all later appends to the log fail with ErrLogFailed until Recover is
// called, so that no message overtakes another. The exception is a message that is too large
// for the store, which fails alone with ErrBadRequest.
type Appender interface {
	// Append queues a message and releases its lease when it is done. The entry passed to done
	// shares the message's bytes, which the caller owns again from then on.
	Append(m Message, done func(Entry, error))
	// Barrier writes nothing. It calls done after the callbacks of all earlier appends, with
	// their error, even if the log fails or is closed.
	Barrier(done func(error))
	// Recover clears the failed state for the appends that are queued after it. If the log has
	// not failed, it acts like Barrier.
	Recover(done func(error))
}

// Reader reads the durable entries of a log. Read, Scan and Find may wait for the disk.
type Reader interface {
	// Read returns the entries in the ranges, in the given order. It stops after maxEntries
	// entries or once it has maxBytes of data; the first entry is returned whatever its size.
	// The caller owns the returned slices, but must not modify the entries' bytes.
	Read(want []Range, maxEntries, maxBytes int) (ReadResult, error)
	// Scan calls visit with the metadata of each entry in the range, in order, until visit
	// returns false.
	Scan(want Range, visit func(Position, EntryMetadata) bool) error
	// Find returns the first entry at or after from whose publish time is at least publish, in
	// Unix milliseconds. It reports false if there is none.
	Find(from Position, publish int64) (Position, bool, error)
	// Ledgers returns the log's current ledgers.
	Ledgers() LedgerList
}

// CursorStore keeps the cursors of a log. Saves and deletions take effect in call order.
type CursorStore interface {
	// Cursors returns the durable state of every cursor, by subscription name.
	Cursors() (map[string]CursorState, error)
	// SaveCursor marks a cursor dirty. The store calls state once, when it writes the cursor.
	// If done is nil, the write is deferred to the topic's next commit or to the end of the
	// save interval, whichever comes first.
	SaveCursor(name string, state func() CursorState, done func(error))
	// DeleteCursor removes a cursor. An unknown name is not an error.
	DeleteCursor(name string, done func(error))
}

// ProducerStore keeps the deduplication state of a log's producers, which Append advances.
type ProducerStore interface {
	// Sequences returns the durable state of at most MaxSequences producers, by name.
	Sequences() (map[string]SequenceState, error)
	// DropSequences forgets the named producers, or all of them if names is nil.
	DropSequences(names []string, done func(error))
}

// ReadResult is the outcome of a read.
type ReadResult struct {
	Entries []Entry
	// Lost are ranges that were wanted and exist no longer, or are damaged. They
	// count as acknowledged for whoever wanted them.
	Lost []Range
}

// MaxProperties bounds a topic's own small state, in bytes. MaxSequences is the
// number of producer names kept for a topic.
const (
	MaxProperties = 64 << 10
	MaxSequences  = 10_000
)

// SequenceState is what deduplication knows of a producer name (protocol 3.18).
type SequenceState struct {
	Highest   int64  // highest persisted sequence id, −1 for none
	ChunkUUID string // chunked message that is under way, "" for none
	ChunkID   int32  // its last stored chunk
	Idle      int64  // seconds of broker uptime since the name was last used
	Generated bool   // the broker made the name up: first to be forgotten
}

// Advance is the state after an entry of the producer was stored. Only the last chunk
// of a chunked message moves the sequence; markers move nothing.
func (s SequenceState) Advance(f *EntryMetadata) SequenceState {
	switch {
	case f.Marker != 0:
	case f.Chunk.SharesSequence():
		s.ChunkUUID, s.ChunkID = f.Chunk.UUID, f.Chunk.ID
	default:
		s.Highest = max(s.Highest, f.HighestSequenceID, f.SequenceID)
		s.ChunkUUID, s.ChunkID = "", 0
	}
	return s
}

// MaxDeliveredRanges bounds CursorState.Delivered, the entries that consumers had received but not
// acknowledged when the cursor was saved. Its ranges are ascending and disjoint; beyond the bound,
// the highest are left out. The set is for diagnosis only: a delivery never causes a save, so the
// stored set may be out of date, and the broker ignores it when it loads a cursor.
const MaxDeliveredRanges = 256

// CursorState is the durable part of a subscription. A state handed to the store is
// not changed any more.
type CursorState struct {
	MarkDelete        Position          // everything up to it is acknowledged; Entry −1 stands before a ledger's first
	IndividuallyAcked []EntryRange      // acknowledged above it: ascending, apart from each other
	AckSets           []BatchAckSet     // partly acknowledged batches, ascending
	RedeliveryCounts  []RedeliveryCount // entries that were redelivered, ascending
	Delivered         []EntryRange      // the pending set; see MaxDeliveredRanges
	Properties        map[string]string // given by the subscriber at creation
	Attachment        []byte            // the uplink's own small state, opaque here
}

// AdvancedTo is the state of a cursor when everything up to floor is gone: it counts as
// acknowledged. The lists are shared with s as far as they stay.
func (s CursorState) AdvancedTo(floor Position) CursorState {
	if !s.MarkDelete.Less(floor) {
		return s
	}
	s.MarkDelete = floor
	for len(s.IndividuallyAcked) > 0 && !floor.Less(Position{s.IndividuallyAcked[0].Ledger, s.IndividuallyAcked[0].Last}) {
		s.IndividuallyAcked = s.IndividuallyAcked[1:]
	}
	for len(s.Delivered) > 0 && !floor.Less(Position{s.Delivered[0].Ledger, s.Delivered[0].Last}) {
		s.Delivered = s.Delivered[1:]
	}
	for len(s.AckSets) > 0 && !floor.Less(s.AckSets[0].Position) {
		s.AckSets = s.AckSets[1:]
	}
	for len(s.RedeliveryCounts) > 0 && !floor.Less(s.RedeliveryCounts[0].Position) {
		s.RedeliveryCounts = s.RedeliveryCounts[1:]
	}
	return s
}

// EntryRange is a piece of one ledger, entries First to Last.
type EntryRange struct{ Ledger, First, Last int64 }

// BatchAckSet tells which messages of a batch are still unacknowledged.
type BatchAckSet struct {
	Position Position
	Words    []uint64 // bit i set: message i is unacknowledged; least significant first
}

// RedeliveryCount is how often an entry was given back by a negative acknowledgement.
type RedeliveryCount struct {
	Position Position
	Count    uint32
}

// TopicSummary is what is known of every topic without opening it, at most 500 bytes
// of memory. The store keeps it with each commit.
type TopicSummary struct {
	Name          TopicName
	IncarnationID string
	End           Position // last entry, or one before the first of an empty ledger
	Entries       int64    // stored now
	Bytes         int64    // stored now, data only
	BacklogBytes  int64    // of these, not acknowledged by the slowest cursor
	NextIndex     uint64   // ordinal of the next message
	Subscriptions int
	LastAppend    int64 // wall clock of the last commit to it, ms since 1970
}

// StoreStats describes the store as a whole.
type StoreStats struct {
	BacklogBytes  int64 // what the quota counts
	FileBytes     int64 // what the files take on disk
	Quota         int64
	FileLimit     int64
	FreeBytes     int64 // bytes that can about still be stored, as limit and disk stand
	Commits       int64
	Syncs         int64
	WrittenData   int64    // bytes of entries committed since start
	Failed        error    // why publishes are refused, nil when all is well
	RecoveryNotes []string // what happened to the files at opening, in plain words
	Damage        Damage
}

// SameLineage reports whether a ledger goes on from another, whose entries, cursors and indexes it
// has, and is no topic made anew: the ids of a family have the first half in common.
func SameLineage(birth, former string) bool {
	const digits = 16
	return len(birth) == digits && len(former) == digits && birth != former && birth[:digits/2] == former[:digits/2]
}

// Restored reports whether a birth ID was given to an existing ledger when its store was restored
// from a copy or repaired. Such IDs are odd; those of new ledgers are even.
func Restored(birth string) bool {
	n, err := strconv.ParseUint(birth, 16, 64)
	return err == nil && n&1 == 1
}

// Start and End are the first and the last position of the run.
func (r EntryRange) Start() Position { return Position{r.Ledger, r.First} }

// End is the last position of the run.
func (r EntryRange) End() Position { return Position{r.Ledger, r.Last} }

// Len is the number of positions in the run, 0 for one that ends before it begins.
func (r EntryRange) Len() int64 { return max(0, r.Last-r.First+1) }

// Range is the run as a range.
func (r EntryRange) Range() Range { return Range{r.Start(), r.End()} }
