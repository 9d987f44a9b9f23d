package broker

import (
	"log/slog"
	"time"

	"wayside/edge"
	"wayside/edge/catalog"
	"wayside/edge/memory"
	"wayside/edge/topic"
)

// FullPolicy says what happens to publishers when live bytes reach the quota.
type FullPolicy int

// Pulsar's three backlog quota policies (protocol 3.11).
const (
	FullHold       FullPolicy = iota // producers wait: producer_request_hold
	FullFail                         // producers are refused: producer_exception
	FullDropOldest                   // the slowest cursors are advanced: consumer_backlog_eviction
)

// Options configure a Broker. DefaultOptions fills in all but Budget, which the
// caller makes from the memory limit.
type Options struct {
	topic.Config

	Boot uint64 // id of this boot of the machine, noted with each entry
	// SinceBoot is the time since that boot; it keeps its pace when the wall clock jumps.
	// nil takes the wall clock's word.
	SinceBoot func() time.Duration
	// Synchronized reports whether somebody keeps the wall clock right, whatever it did
	// before; nil is nobody. EarliestTime has certainly passed: no clock is believed that
	// tells less.
	Synchronized func() bool
	EarliestTime time.Time
	// OnClockStep is called some seconds after the wall clock was moved; nil is nobody. It must not wait.
	OnClockStep func()
	Memory      *memory.Limiter // shares of the memory limit

	AutoCreate           bool // PRODUCER and SUBSCRIBE create missing topics
	AutoPartitions       int  // of a topic that is created so; 0 makes a plain one
	AutoCreateNamespaces bool // and missing tenants and namespaces
	// MaxUncompressedSize is the most bytes that an entry is decompressed to for inspection.
	MaxUncompressedSize int

	// Namespaces, by tenant/namespace, are there from the start and cannot be deleted. Of their
	// policies TTL, Retention, BacklogSize and Deduplication count; those that are set cannot be changed.
	Namespaces map[string]*catalog.Policies

	// Authorize has roles do only what they may: those of Superusers everything, the others
	// what is granted to them.
	Authorize  bool
	Superusers []string
	// TopicsPerRole and SubscriptionsPerRole bound what each of the others has made, of all that
	// exists (see WithRole).
	TopicsPerRole, SubscriptionsPerRole int

	SchemaChecker    edge.SchemaChecker  // knows schemas; nil knows only equal ones
	SchemaStrategy   edge.SchemaStrategy // which schemas may follow which
	SchemaAutoUpdate bool                // clients may bring new schemas
	SchemaEnforced   bool                // producers without a schema are refused on topics with one

	Transactions bool // clients may have some; those that are open end in any case

	MaintenanceInterval time.Duration // housekeeping: quota, trim, idle topics
	WhenFull            FullPolicy
	KeepAcked           int64         // bytes of acknowledged data kept readable as long as there is room
	IdleUnload          time.Duration // a topic without clients is unloaded after this

	// OnCreate names durable subscriptions that are made together with a topic, at
	// its earliest message. Called without locks.
	OnCreate func(edge.TopicName) []string
	// OnDelete receives the final counters of a deleted topic. It must not block. It may be nil.
	OnDelete func(edge.TopicName, topic.Totals)
	// InternalTopic reports whether a topic holds the broker's own records, such as dead
	// letters, so that clients may not publish on it. It must not block. Nil means none.
	InternalTopic func(edge.TopicName) bool

	Topics int // that may exist
}

// DefaultOptions are the values of an installation that configures nothing.
func DefaultOptions() Options {
	return Options{
		Config: topic.Config{
			Clock:                    time.Now,
			Logger:                   slog.New(slog.DiscardHandler),
			MaxMessageSize:           5 << 20,
			UnackedPerConsumer:       50_000,
			UnackedPerSubscription:   200_000,
			FailoverDelay:            time.Second,
			Cluster:                  "standalone",
			ProducersPerTopic:        10_000,
			SubscriptionsPerTopic:    10_000,
			ConsumersPerSubscription: 10_000,
			ConcurrentReads:          4,
		},
		AutoCreate:           true,
		MaxUncompressedSize:  8 << 20,
		SchemaStrategy:       edge.Full,
		SchemaAutoUpdate:     true,
		Transactions:         true,
		MaintenanceInterval:  5 * time.Second,
		KeepAcked:            32 << 20,
		IdleUnload:           2 * time.Minute,
		Topics:               100_000,
		TopicsPerRole:        1_000,
		SubscriptionsPerRole: 5_000,
	}
}
