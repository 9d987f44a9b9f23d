package edge

// AccessMode is how a producer wants to have its topic (protocol 3.10).
type AccessMode int

// The modes, numbered as on the wire.
const (
	AccessShared AccessMode = iota
	AccessExclusive
	AccessWait
	AccessFence
)

// String is the name that stats show.
func (m AccessMode) String() string {
	return [...]string{"Shared", "Exclusive", "WaitForExclusive", "ExclusiveWithFencing"}[m]
}

// ProducerOptions is what a client asks for (protocol 2.7).
type ProducerOptions struct {
	ID                  uint64 // the client's id, for stats
	Name                string // "" lets the broker make one up
	UserProvided        bool
	Epoch               int64 // the client's reconnect counter
	Access              AccessMode
	TopicEpoch          int64 // with HasTopicEpoch
	HasTopicEpoch       bool
	Metadata            map[string]string
	InitialSubscription string  // durable, made at the earliest message if missing
	Schema              *Schema // nil without
	Encrypted           bool    // its messages are, end to end
	System              bool    // the broker's: what policies ask of messages does not bind it
	Deduplicate         bool    // drops what the name repeats also where the broker does not
	// PeerKey identifies connection and producer id: a successor with an equal key and
	// name and a higher Epoch replaces its predecessor.
	PeerKey any
}

// Receipt says where a message is stored.
type Receipt struct {
	Position  Position
	Index     uint64
	Duplicate bool // nothing was stored: the sequence is known
	Kept      bool // somebody goes on reading the message's bytes
}

// The broker owns some subscriptions, topics, producer names and properties. A client that
// changed them could discard messages or forge records, so the permissions produce and
// consume do not extend to them.

// InternalProducerPrefix starts the names of the broker's own producers on ordinary topics.
// A client that published under such a name would make deduplication drop their messages.
const InternalProducerPrefix = "wayside.down:"
