package api

// Stats is a snapshot of the MQTT server. Counters start at 0 with the process.
type Stats struct {
	Connections        int `json:"connections"`
	Sessions           int `json:"sessions"` // connected or not
	PersistentSessions int `json:"persistentSessions"`
	Subscriptions      int `json:"subscriptions"`
	// Held is the number of QoS 1 and 2 publishes that wait for space in the store.
	Held int `json:"held"`

	// QueuedMessages and QueuedBytes describe the backlog of all sessions and shared subscriptions.
	QueuedMessages int64 `json:"queuedMessages"`
	QueuedBytes    int64 `json:"queuedBytes"`
	QueueQuota     int64 `json:"queueQuota"`

	RetainedMessages int   `json:"retainedMessages"`
	RetainedBytes    int64 `json:"retainedBytes"`
	RetainedQuota    int64 `json:"retainedQuota"`

	Counters
}

// Counters count events since the process started.
type Counters struct {
	Received [3]int64 `json:"received"` // PUBLISH packets from clients, by QoS
	Sent     [3]int64 `json:"sent"`     // PUBLISH packets to clients, by QoS

	Refused        int64 `json:"refused"`        // connections that were not accepted
	ProtocolErrors int64 `json:"protocolErrors"` // connections closed for a protocol violation
	Rejected       int64 `json:"rejected"`       // publishes that were denied or that the store refused
	Takeovers      int64 `json:"takeovers"`      // connections replaced by one with the same client ID

	Dropped Drops `json:"dropped"`
}

// Drops counts messages that did not get everywhere they should, by cause.
type Drops struct {
	// NotStored messages were delivered to MQTT subscribers, but not stored or forwarded, because
	// the store was full or had failed. They are QoS 0 messages and wills.
	NotStored int64 `json:"notStored"`
	// NotRetained messages were delivered, but exceeded the limit for retained messages.
	NotRetained int64 `json:"notRetained"`
	// Unroutable messages of Pulsar producers were not delivered to MQTT subscribers, because they
	// are encrypted or chunked, or their key or properties are not valid in MQTT.
	Unroutable int64 `json:"unroutable"`

	// The remaining fields count deliveries to one subscriber.

	QueueFull      int64 `json:"queueFull"`      // evicted by the queue quota, or QoS 0 with no space to queue it
	SessionEnded   int64 `json:"sessionEnded"`   // queued for a persistent session that expired, was deleted or was revoked
	Expired        int64 `json:"expired"`        // the Message Expiry Interval had passed
	TooLarge       int64 `json:"tooLarge"`       // larger than the client's Maximum Packet Size
	Denied         int64 `json:"denied"`         // queued or left as a will, but the client has lost its permission
	Unacknowledged int64 `json:"unacknowledged"` // sent, but never acknowledged while later ones were
	Damaged        int64 `json:"damaged"`        // unreadable on disk
}

// Session describes the session of one client ID.
type Session struct {
	ClientID   string `json:"clientId"`
	Role       string `json:"role,omitempty"`
	Connected  bool   `json:"connected"`
	Persistent bool   `json:"persistent"`
	// Address and Protocol ("3.1", "3.1.1" or "5.0") describe the current connection, or the last
	// one since the process started.
	Address  string `json:"address,omitempty"`
	Protocol string `json:"protocol,omitempty"`
	// LastSeen is the time of the client's last packet in Unix milliseconds, or 0 if it is unknown.
	LastSeen int64 `json:"lastSeen"`
	// ExpiresIn is the number of seconds until a disconnected session expires.
	ExpiresIn int64 `json:"expiresIn,omitempty"`

	// Subscriptions counts the topic filters, and Filters lists up to MaxFilters of them, sorted.
	Subscriptions int      `json:"subscriptions"`
	Filters       []string `json:"filters"`

	Backlog      int64 `json:"backlog"`      // messages that are unsent or unacknowledged
	BacklogBytes int64 `json:"backlogBytes"` // size of those that are on disk
	Inflight     int   `json:"inflight"`     // sent and not acknowledged
	Dropped      int64 `json:"dropped"`      // deliveries dropped since the process started
	// DropReasons names the causes of Dropped by the JSON keys of Drops.
	DropReasons []string `json:"dropReasons,omitempty"`
}

// MaxFilters limits Session.Filters.
const MaxFilters = 20
