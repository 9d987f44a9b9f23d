package trace

import "time"

// Thresholds of the warnings.
const (
	noPermitsAfter = 10 * time.Second
	noAckAfter     = 30 * time.Second
	noAnswerAfter  = 30 * time.Second
	manyDeliveries = 10
	manyShortLived = 10 // consecutive producers or connections with one message each
)

// Severities of a finding.
const (
	violation = "violation" // the protocol forbids it
	warning   = "warning"   // it is allowed, but is usually a mistake
)

// rule is a kind of finding.
type rule struct {
	Code     string `json:"code"`
	Severity string `json:"severity"`
	Advice   string `json:"advice"`
}

var (
	ruleMalformed = rule{"malformed", violation,
		"check that the client uses the right port, protocol and TLS setting, and stays within the size limits"}
	ruleChecksum = rule{"bad_checksum", violation,
		"the CRC-32C must cover everything after the checksum field; otherwise check the sender's memory and network"}
	ruleBeforeConnect = rule{"before_connect", violation, "send CONNECT first, and wait for CONNECTED"}
	ruleWrongSide     = rule{"wrong_side", violation, "only the other side may send this command"}
	ruleUnknownID     = rule{
		"unknown_id",
		violation,
		"IDs belong to one connection; create producers and consumers again after reconnecting",
	}
	ruleRequestInUse = rule{"request_id_in_use", violation, "use a new request ID for each request"}
	ruleReceiptOrder = rule{
		"receipt_order",
		violation,
		"each SEND must be answered once and in order; check the broker and any proxy in between",
	}
	ruleCumulativeAck = rule{"cumulative_ack_on_shared", violation,
		"the broker ignores it; acknowledge each message, or use an Exclusive or Failover subscription"}

	ruleNoPermits = rule{
		"no_permits",
		warning,
		"the application does not take messages from its receiver queue; check whether it is blocked",
	}
	ruleNoAck = rule{
		"no_ack",
		warning,
		"acknowledge processed messages, or the backlog grows and they are delivered again",
	}
	ruleRedelivered = rule{
		"redelivered",
		warning,
		"the application fails on this message; fix it, or set a dead letter policy",
	}
	ruleNoAnswer = rule{
		"no_answer",
		warning,
		"check the broker's health, and whether a quota or rate limit holds the client back",
	}
	ruleProducerChurn   = rule{"producer_per_message", warning, "create the producer once and reuse it"}
	ruleConnectionChurn = rule{"connection_per_message", warning, "create the client once and reuse it"}
)

// finding is a rule that applies to a connection, or to one of its producers or consumers.
type finding struct {
	rule
	Conn    uint64 `json:"conn"`
	Subject string `json:"subject,omitempty"` // the producer or consumer
	Detail  string `json:"detail"`

	address, topic string // The filters use these.
}

// findingKey identifies a finding, which is reported once.
type findingKey struct {
	code    string
	conn    uint64
	subject string
}
