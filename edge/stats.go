package edge

import "time"

// TopicStats is a snapshot of a topic.
type TopicStats struct {
	Created, LastPublish int64 // ms since 1970, 0 for not known

	Name                                         TopicName
	IncarnationID                                string
	MsgIn, BytesIn, MsgOut, BytesOut             int64 // since the process started
	RateIn, ThroughputIn, RateOut, ThroughputOut float64
	StorageSize, BacklogSize                     int64
	Entries                                      int64
	Ledgers                                      LedgerList
	Publishers                                   []ProducerStats
	Waiting                                      int // producers that wait to become exclusive
	Subscriptions                                map[string]SubscriptionStats
	Deduplication, Terminated                    bool
	Epoch                                        int64 // of exclusive producers, −1 for none yet
	Properties                                   map[string]string
	QuotaSize, QuotaTime                         int64 // of the backlog: bytes and seconds, −1 for none
	Transactions, Committed, Aborted             int64 // with entries that are open; that have ended since the process started
	Dropped                                      int64 // messages that nobody could take, of a non-persistent topic
	DropRate                                     float64
	RateLimited                                  int64 // how often its publish rate began to hold sends back
	Compaction                                   CompactionStatus
	CompactedEntries, CompactedBytes             int64 // of the compacted form, 0 without one; bytes 0 before its first use
}

// ProducerStats is a snapshot of a producer.
type ProducerStats struct {
	ID                     uint64
	Name, Address, Version string
	Connected              time.Time
	Metadata               map[string]string
	Access                 AccessMode
	MsgIn, BytesIn         int64
	RateIn, ThroughputIn   float64
}

// SubscriptionStats is a snapshot of a subscription. Times are ms since 1970, 0 for never.
type SubscriptionStats struct {
	Type                                  SubscriptionType
	Typed                                 bool // a consumer came since the load, so Kind is meant
	Durable                               bool
	Backlog, BacklogBytes                 int64 // entries, bytes
	Unacked                               int64
	Blocked                               bool
	Replay, Delayed                       int64
	Active                                string // name of the active consumer of the single kinds
	MsgOut, BytesOut, Redelivered         int64
	RateOut, ThroughputOut                float64
	Consumers                             []ConsumerStats
	MarkDelete, Read                      Position
	AckedRanges                           []EntryRange
	Properties                            map[string]string
	LastAck, LastFlow, LastSent, LastMove int64
	OutOfOrder, Sticky                    bool
	Expired, LastExpire                   int64 // entries past their time to live, and when some were
	Dropped                               int64 // messages that nobody could take, on a non-persistent topic
	DropRate                              float64
	Paused                                string                // why new entries are not dispatched
	Missing                               [NumDropReasons]int64 // messages that a reserved one will never bring, since the process started and what was not told before
	Gaps                                  int                   // of them, not told of yet
	BehindGaps                            uint64                // index of the message behind the last of these, 0 without any
}

// ConsumerStats is a snapshot of a consumer.
type ConsumerStats struct {
	ID                            uint64
	Name, Address, Version        string
	Connected                     time.Time
	Metadata                      map[string]string
	Type                          SubscriptionType
	Permits, Unacked              int64
	Blocked                       bool
	MsgOut, BytesOut, Redelivered int64
	RateOut, ThroughputOut        float64
	RateRedeliver                 float64
	LastAck, LastSent, LastFlow   int64
	Ranges                        []HashRange // of Key_Shared
	Backlog                       int64       // of the subscription, entries
}

// CompactionStatus tells of a topic's compaction (protocol 5.2).
type CompactionStatus struct {
	Running bool
	Ran     bool  // since the topic was loaded
	Err     error // of the last one

	Removed           int64 // messages taken out by the last that succeeded
	Succeeded, Failed int64 // when, ms since 1970, 0 for never
	Took              time.Duration
}
