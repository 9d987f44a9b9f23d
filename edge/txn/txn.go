package txn

import (
	"fmt"
	"strconv"
	"time"

	"wayside/edge"
)

// State is how far a transaction has come.
type State int

// A transaction that has ended is forgotten, so the last two states pass quickly.
const (
	Open       State = iota
	Committing       // decided and durable: it will be committed, whatever happens
	Aborting
)

// String is the name that Pulsar's admin interface shows.
func (s State) String() string { return [...]string{"OPEN", "COMMITTING", "ABORTING"}[s] }

// Types of the markers that end a transaction's entries on a topic.
const (
	MarkerCommit = 21
	MarkerAbort  = 22
)

// Member names a subscription that a transaction acknowledges on.
type Member struct{ Topic, Subscription string }

// Info is what is told of a transaction that has not ended.
type Info struct {
	ID            edge.TxnID
	State         State
	Opened        time.Time     // of this run of the broker, if it is older
	Timeout       time.Duration // after which it is aborted
	Topics        []string      // as the client named them
	Subscriptions []Member
}

// Bounds of transactions. All that is open is in memory and on disk until it ends, and
// is given up at the latest when its time is over.
const (
	// maxTxns bounds the open ones; the Go client has at most 1,000 requests under way.
	maxTxns = 2_000
	// maxParticipants bounds the topics and subscriptions of one transaction, whose record is
	// written anew with each.
	maxParticipants = 1_000
	// maxNameBytes bounds the names that one record holds, in bytes, maxTotalNameBytes those of all.
	maxNameBytes      = 256 << 10
	maxTotalNameBytes = 4 << 20
	// maxTxnAcks bounds, in pieces, what transactions hold acknowledged on a subscription:
	// a run of entries, a part of a batch or 64 of its messages. Each piece takes at most
	// 60 bytes in the value that keeps them over a restart.
	maxTxnAcks = 10_000
	// maxAborted bounds the aborted transactions that a topic remembers as long as it
	// holds their entries, together with the open ones: what it keeps of itself stays
	// below 32 KiB. Neighbours count as one.
	maxAborted = 1_000
	// maxTimeout bounds a time to live: what is longer is as good as this.
	maxTimeout = 10 * 365 * 24 * time.Hour
)

// Keys of transactions among the store's values.
const (
	keyTxn     = "txn/"
	keyTxnNext = "txn/next"  // an id that was never given
	keyTxnOpen = "txn/open/" // records, by id
	keyTxnAcks = "txn/acks/" // what is acknowledged, by id and place of the subscription in its record
)

func recordKey(id edge.TxnID) string { return fmt.Sprintf("%s%016x", keyTxnOpen, id.Least) }

func acksKey(id edge.TxnID, place int) string {
	return fmt.Sprintf("%s%016x/", keyTxnAcks, id.Least) + strconv.Itoa(place)
}

// Estimated memory of a transaction and of each participant, in bytes, without their strings.
const (
	txnBytes       = 1000
	txnMemberBytes = 250
)
