package edge

// BatchCodec decodes entries for compaction, which needs the key of each message in a batch. Its
// methods are called by one goroutine at a time.
type BatchCodec interface {
	// Keys visits the messages of an entry in order, except those that compaction has already
	// removed. A key is valid only during the visit. Keys fails if the entry cannot be decoded, as
	// with an encrypted batch.
	Keys(data []byte, visit func(MessageKey)) error
	// FilterBatch re-encodes a batch with only the messages that keep selects. They retain their
	// batch indexes.
	FilterBatch(data []byte, keep func(index int) bool) ([]byte, error)
}

// MessageKey describes a message for compaction.
type MessageKey struct {
	Index     int // batch index; 0 outside a batch
	Key       []byte
	HasKey    bool
	Tombstone bool // the message has no payload and deletes its key
	LocalOnly bool // the producer has disabled replication
}
