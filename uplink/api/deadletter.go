package api

// MaxDeadLetterPage is the largest number of dead letters that one request lists or drops.
const MaxDeadLetterPage = 1000

// DeadLetterQuery selects a page of dead letters. In a URL, its fields are the parameters
// topic, at, from, n and reason.
type DeadLetterQuery struct {
	Topic  string // the dead letter topic; "" means all
	At     string // the topic to continue on; "" means the one that has From, or else the first
	From   string // the ID to continue from; "" means the oldest
	Limit  int    // the page size, at most MaxDeadLetterPage
	Reason string // a substring of the reason; "" matches all
}

// DeadLetterPage is one page of a listing. If Next is not empty, the listing continues with
// NextTopic as the query's At and Next as its From.
type DeadLetterPage struct {
	Messages  []DeadLetter `json:"messages"`
	NextTopic string       `json:"nextTopic,omitempty"`
	Next      string       `json:"next,omitempty"`
}

// DeadLetter is a message that could not be forwarded to the cloud, or stored by a downlink.
type DeadLetter struct {
	ID              string  `json:"id"`              // "ledger:entry" on DeadLetterTopic
	DeadLetterTopic string  `json:"deadLetterTopic"` // the local topic that holds it
	Topic           string  `json:"topic"`           // the source topic
	MQTT            string  `json:"mqtt,omitempty"`  // its MQTT topic or the filter of its downlink, if any
	Target          string  `json:"target"`          // the destination topic
	Index           string  `json:"index,omitempty"` // its index in a local source topic
	Reason          string  `json:"reason"`
	Size            int     `json:"size"`           // the bytes of the payload
	Time            Time    `json:"deadLetteredAt"` // when it was dead-lettered; for a downlink, its publish time
	AgeSeconds      float64 `json:"ageSeconds"`
	Downlink        bool    `json:"down"`                   // the source topic is in the cloud
	NotRetryable    string  `json:"notRetryable,omitempty"` // why it cannot be retried

	// A listing omits the following fields.

	Key        string            `json:"key,omitempty"`
	Properties map[string]string `json:"properties,omitempty"`
	Payload    string            `json:"payload,omitempty"` // a prefix of the payload
	Hex        bool              `json:"hex,omitempty"`     // Payload is hex-encoded
	Shown      int               `json:"shown,omitempty"`   // the length of the prefix in bytes
}

// RetryResult is the outcome of retrying one dead letter.
type RetryResult struct {
	Target   string `json:"target,omitempty"`
	Reason   string `json:"reason,omitempty"`   // why the retry failed; "" on success
	LinkDown bool   `json:"linkDown,omitempty"` // further retries would fail too
}
