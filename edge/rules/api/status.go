package api

// SubscriptionPrefix, followed by a rule's name, is the rule's subscription on each of its sources.
const SubscriptionPrefix = "wayside.rule."

// The values of Rule.State. In every state but Running, input waits in the source topic.
const (
	Running          = "running"            // processing input or waiting for it
	WaitingForTime   = "waiting for time"   // a window rule waits until the clock is set
	WaitingForMemory = "waiting for memory" // limits.memory has no room for the rule's state
	Held             = "held"               // a backlog quota or storage.quota refuses the output
	Failing          = "failing"            // any other error; the rule retries
)

// Rule is the status of one rule, summed over its sources. Counters start with the process.
type Rule struct {
	// Name, From, To and Errors are as configured, with the default of Errors applied.
	Name   string `json:"name"`
	From   string `json:"from"`
	To     string `json:"to"`
	Errors string `json:"errors"`

	State   string `json:"state"`            // Running if all sources are, else the state of one that is not
	Reason  string `json:"reason,omitempty"` // explains any state but Running
	Sources int    `json:"sources"`          // existing topics and partitions that match From

	In         int64 `json:"in"`         // messages read, including rejected ones
	Out        int64 `json:"out"`        // messages stored in To
	BytesIn    int64 `json:"bytesIn"`    // uncompressed payload bytes of In
	BytesOut   int64 `json:"bytesOut"`   // payload bytes of Out
	BytesSaved int64 `json:"bytesSaved"` // BytesIn - BytesOut, or 0 if that is negative

	Rejected      int64  `json:"rejected"`                // messages stored in Errors
	LastRejection string `json:"lastRejection,omitempty"` // the reason for the latest of them
	// Dropped counts messages that left a source before the rule had processed them: by a quota,
	// an administrator, corruption or the deletion of the topic.
	Dropped int64 `json:"dropped"`
	// Repeated counts outputs that stem from the input in a restored backup. The broker from which it
	// was taken may have written them too, so this is an upper bound.
	Repeated int64 `json:"repeated"`

	Keys      int   `json:"keys"`      // keys that have state
	Evictions int64 `json:"evictions"` // keys whose state was ended early to bound memory
	Backlog   int64 `json:"backlog"`   // messages in the sources that are not processed yet
}
