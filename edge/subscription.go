package edge

import "time"

// SubscriptionType is how the consumers of a subscription share its messages.
type SubscriptionType int

// The kinds, numbered as on the wire.
const (
	Exclusive SubscriptionType = iota
	Shared
	Failover
	KeyShared
)

// String is the name that stats and errors show.
func (k SubscriptionType) String() string {
	return [...]string{"Exclusive", "Shared", "Failover", "Key_Shared"}[k]
}

func (k SubscriptionType) Valid() bool { return k >= Exclusive && k <= KeyShared }

// IsShared reports whether several consumers get different entries, so that what each
// of them holds has to be known.
func (k SubscriptionType) IsShared() bool { return k == Shared || k == KeyShared }

// InitialPosition is where a new durable subscription begins.
type InitialPosition int

// Initial positions, numbered as on the wire.
const (
	InitialLatest InitialPosition = iota
	InitialEarliest
)

// SubscribeOptions is what a client asks for (protocol 2.9).
type SubscribeOptions struct {
	ID            uint64 // the client's id, for stats
	Name          string // of the subscription
	Type          SubscriptionType
	Durable       bool
	Consumer      string // name of the consumer, may be empty or taken
	Priority      int    // 0 is the best
	Initial       InitialPosition
	Start         *Position // where a new non-durable subscription begins, that entry included
	Rollback      time.Duration
	ReadCompacted bool
	Metadata      map[string]string
	Properties    map[string]string // of the subscription, set when it is made
	Sticky        bool              // Key_Shared with ranges of its own
	Ranges        []HashRange
	OutOfOrder    bool  // Key_Shared may reorder a key when it moves
	Epoch         int64 // consumer epoch, −1 for none
	Schema        *Schema
	AnySchema     bool   // takes whatever schema the topic has
	AutoSubscribe bool   // a missing durable subscription may be made
	System        bool   // the broker's: whatever types of subscriptions are enabled
	Follow        string // reads only what this other subscription has acknowledged
}

// AckID is an entry that a client acknowledges.
type AckID struct {
	Position Position
	// AckSet are the messages of a batch that stay unacknowledged, bit i for message i,
	// least significant first. Nil acknowledges the whole entry.
	AckSet []uint64
	Size   int // messages of the batch, 0 if the client does not say
}

// SeekTarget is where a subscription is to go on.
type SeekTarget struct {
	Position Position // this entry comes next; Earliest and Latest are understood
	AckSet   []uint64 // of a batch: the messages that are still wanted
	Time     int64    // ms since 1970, with ByTime
	ByTime   bool     // the first entry published at Time or later comes next
}

// LastID is the answer to GET_LAST_MESSAGE_ID.
type LastID struct {
	Last       Position // Earliest if the topic holds nothing
	Messages   int32    // of the last entry
	Batch      bool     // the last entry is a batch
	MarkDelete Position // of the subscription
}

// SystemSubscription says how the broker's rules treat a subscription.
type SystemSubscription struct {
	// Protected is set of one that is not a client's, but holds what has to leave the device, or
	// waits for a person. What is asked for all subscriptions at once leaves it alone.
	Protected bool
	// AllowExpiry lets messages become too old for it all the same.
	AllowExpiry bool
	// TrackGaps keeps what is dropped of it as gaps, until its consumer has told of them.
	TrackGaps bool
	// Active is set while somebody is at work on it, or will be: then nobody else removes it.
	Active bool
}

// HashRange is a piece of the slots of Key_Shared, First to Last, both included.
// Clients and stats may name a slot 65536, which no key has.
type HashRange struct{ First, Last int }

// PauseReason is why a subscription with a backlog and permits is sent no new messages.
type PauseReason uint8

// The reasons. docs/sizing.md documents each.
const (
	NotPaused PauseReason = iota
	PausedConsumerUnacked
	PausedSubscriptionUnacked
	PausedPendingMemory
	PausedAckMemory
	PausedReplayLimit
	PausedTransaction
	PausedDispatchRate
	PauseReasons // the number of values
)

var pauseTexts = [PauseReasons]struct{ label, description string }{
	PausedConsumerUnacked:     {"consumer_unacked", "a consumer has reached its limit of unacknowledged messages"},
	PausedSubscriptionUnacked: {"subscription_unacked", "the subscription has reached its limit of unacknowledged messages"},
	PausedPendingMemory:       {"pending_memory", "the memory for unacknowledged messages is used up; acknowledge them or raise limits.memory"},
	PausedAckMemory:           {"ack_memory", "the memory for individually acknowledged ranges is used up; acknowledge the oldest messages or raise limits.memory"},
	PausedReplayLimit:         {"replay_limit", "too many messages are queued for a consumer that does not take them"},
	PausedTransaction:         {"transaction", "an open transaction holds back later messages until it ends or times out"},
	PausedDispatchRate:        {"dispatch_rate", "the dispatch rate limit is reached"},
}

// Label is the reason's value in metrics and logs.
func (r PauseReason) Label() string { return pauseTexts[r].label }

// String describes the reason. It is empty for NotPaused.
func (r PauseReason) String() string { return pauseTexts[r].description }

// EndsWithAck reports whether any acknowledgement may end the pause. The dispatcher itself
// reports when a consumer is unblocked.
func (r PauseReason) EndsWithAck() bool {
	return r >= PausedSubscriptionUnacked && r <= PausedReplayLimit
}

// MaxBatchMessages is the largest number of messages in an entry.
const MaxBatchMessages = 1 << 18

// CompactionSubscription is the subscription whose mark-delete says up to where a topic
// is compacted, as on a real Pulsar. It keeps what is not compacted yet.
const CompactionSubscription = "__compaction"
