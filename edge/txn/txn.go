package txn

import (
	"fmt"
	"strconv"
	"time"

	"wayside/edge"
)

// State is the state of a transaction.
type State int

// The states of a transaction. One that has committed or aborted is deleted, so it has no state.
const (
	Open       State = iota
	Committing       // the commit is decided and will complete
	Aborting
)

// String returns the state's name in Pulsar's admin API.
func (s State) String() string { return [...]string{"OPEN", "COMMITTING", "ABORTING"}[s] }

// Types of the markers that end a transaction's entries on a topic.
const (
	MarkerCommit = 21
	MarkerAbort  = 22
)

// Member names a participant of a transaction: a subscription, or a topic if Subscription is "".
type Member struct{ Topic, Subscription string }

// Info describes a transaction that has not ended.
type Info struct {
	ID            edge.TxnID
	State         State
	Opened        time.Time     // the broker's startup time if the transaction is older
	Timeout       time.Duration // the time after which the transaction is aborted
	Topics        []string      // the names that the client sent
	Subscriptions []Member
}

// Limits of transactions, which occupy memory and storage until they end or time out.
const (
	// maxTxns bounds the open transactions. The Go client has at most 1,000 requests in flight.
	maxTxns = 2_000
	// maxParticipants bounds the topics and subscriptions of one transaction, because each addition
	// rewrites its record.
	maxParticipants = 1_000
	// maxNameBytes bounds the bytes of names in one record, and maxTotalNameBytes in all records.
	maxNameBytes      = 256 << 10
	maxTotalNameBytes = 4 << 20
	// maxTxnAcks bounds the pending acknowledgements of a subscription. A range, a partly acknowledged
	// batch and a word of an ack set each count as one, and take at most 60 bytes in the store.
	maxTxnAcks = 10_000
	// maxAborted bounds the open and aborted transactions of a topic, so that its stored state
	// stays below 32 KiB. Adjacent aborted transactions count as one.
	maxAborted = 1_000
	// maxTimeout caps the timeout of a transaction.
	maxTimeout = 10 * 365 * 24 * time.Hour
)

// Keys in the store's key-value space.
const (
	keyTxn     = "txn/"
	keyTxnNext = "txn/next"  // the end of the reserved IDs
	keyTxnOpen = "txn/open/" // records, by ID
	keyTxnAcks = "txn/acks/" // acknowledgements, by ID and the subscription's index in the record
)

func recordKey(id edge.TxnID) string { return fmt.Sprintf("%s%016x", keyTxnOpen, id.Least) }

func acksKey(id edge.TxnID, index int) string {
	return fmt.Sprintf("%s%016x/", keyTxnAcks, id.Least) + strconv.Itoa(index)
}

// Estimated memory of a transaction and of each participant, in bytes, without their strings.
const (
	txnBytes       = 1000
	txnMemberBytes = 250
)
