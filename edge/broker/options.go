package broker

import (
	"log/slog"
	"time"

	"wayside/edge"
	"wayside/edge/catalog"
	"wayside/edge/clock"
	"wayside/edge/memory"
	"wayside/edge/topic"
)

// FullPolicy selects what happens when the total backlog reaches the store's quota.
type FullPolicy int

// The values correspond to Pulsar's backlog quota policies.
const (
	FullHold       FullPolicy = iota // producers wait: producer_request_hold
	FullFail                         // producers are rejected: producer_exception
	FullDropOldest                   // the slowest cursors are advanced: consumer_backlog_eviction
)

// Options configures a Broker. Start from DefaultOptions.
type Options struct {
	topic.Config

	Boot uint64 // ID of the current machine boot, stored with each entry
	// SinceBoot returns the monotonic time since that boot. If it is nil, the wall clock is used.
	SinceBoot func() time.Duration
	// Synchronized reports whether a time service keeps the wall clock correct; nil means never. A
	// clock that is before EarliestTime is never trusted.
	Synchronized func() bool
	EarliestTime time.Time
	// ClockMode says whether the wall clock needs NTP after a boot.
	ClockMode clock.Mode
	// LacksHardwareTime says that the machine has no running real-time clock.
	LacksHardwareTime bool
	// OnClockStep is called a few seconds after the wall clock was stepped. It must not block. It
	// may be nil.
	OnClockStep func()
	Memory      *memory.Limiter // nil means a limit of 64 MiB

	AutoCreate           bool // producers and consumers create missing topics
	AutoPartitions       int  // partitions of such a topic; 0 for non-partitioned
	AutoCreateNamespaces bool // create missing tenants and namespaces too
	// WritesTo reports whether a part of the broker, such as a rule, writes to a topic. It must not block, and may be
	// nil.
	WritesTo func(edge.TopicName) bool
	// MaxUncompressedSize limits the size of an entry that is decompressed for inspection, in
	// bytes.
	MaxUncompressedSize int

	// Namespaces maps "tenant/namespace" to the policies of namespaces that always exist and cannot
	// be deleted. Only TTL, Retention, BacklogSize and Deduplication are used. Policies that are
	// set cannot be changed at run time.
	Namespaces map[string]*catalog.Policies

	// Authorize enables authorization. Superusers may do everything; other roles need permissions.
	Authorize  bool
	Superusers []string
	Users      catalog.Users
	// TopicsPerRole and SubscriptionsPerRole limit the existing topics and subscriptions that one
	// role other than a superuser has created; see catalog.WithRole.
	TopicsPerRole, SubscriptionsPerRole int

	SchemaChecker    edge.SchemaChecker  // nil means schema.Checker
	SchemaStrategy   edge.SchemaStrategy // default compatibility strategy
	SchemaAutoUpdate bool                // clients may register new schemas
	SchemaEnforced   bool                // reject producers without a schema on topics that have one

	Transactions bool // allow new transactions; open ones are completed regardless

	MaintenanceInterval time.Duration // period of quota checks, trimming and unloading
	WhenFull            FullPolicy
	KeepAcked           int64         // bytes of acknowledged data to keep while there is space
	IdleUnload          time.Duration // how long a topic without clients stays loaded

	// OnCreate returns the durable subscriptions to create together with a topic, at its earliest
	// message. It is called without locks held. It may be nil.
	OnCreate func(edge.TopicName) []string
	// OnDelete receives the final counters of a deleted topic. It must not block. It may be nil.
	OnDelete func(edge.TopicName, topic.Totals)
	// InternalTopic reports whether a topic holds the broker's own records, such as dead
	// letters, so that clients may not publish on it. It must not block. Nil means none.
	InternalTopic func(edge.TopicName) bool
	// Queues names the backlogs that a message adds to besides that of its topic: the queues of routes and the
	// targets of rules. A client's message is admitted only if those have room. Nil means none.
	Queues QueuesFunc

	Topics int // maximum number of topics
}

// DefaultOptions returns the options of a broker with an empty configuration.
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

// QueuesFunc returns the topics that get a copy or a result of a message on source with the given key. Without hasKey,
// it returns those of any message. It is called with locks held, and must neither block nor call the broker.
type QueuesFunc func(source edge.TopicName, key string, hasKey bool) []edge.TopicName
