package main

import (
	"fmt"
	"sync"

	"github.com/apache/pulsar-client-go/pulsar"
)

// topics are the topics of the load. Each has two subscriptions that are verified.
var topics = []string{"crash-a", "crash-b", "crash-c"}

const (
	auditSub = "audit" // reads every message once and in order, between the kills
	workSub  = "work"  // its consumers ack and nack under load
)

// entryID is a message ID, including the batch index.
type entryID struct {
	ledger, entry int64
	batch         int32
}

func idOf(m pulsar.MessageID) entryID { return entryID{m.LedgerID(), m.EntryID(), m.BatchIdx()} }

func (a entryID) less(b entryID) bool {
	if a.ledger != b.ledger {
		return a.ledger < b.ledger
	}

	if a.entry != b.entry {
		return a.entry < b.entry
	}

	return a.batch < b.batch
}

// journal records the receipts and acknowledgements that the broker has confirmed, until they are
// verified.
type journal struct {
	mu     sync.Mutex
	topic  map[string]*topicJournal
	totals struct{ receipts, acks, seen int }
	txns   *txnJournal
}

// topicJournal is the journal of one topic. Its maps are keyed by payload, except for lastNumber.
type topicJournal struct {
	receipts   map[string]entryID // since the last verification
	last       entryID            // the highest ID that the audit has read
	lastNumber map[string]int     // the highest message number that the audit has read, by producer and round
	ackSent    map[string]bool    // an ack was sent on workSub
	confirmed  map[string]bool    // the ack was confirmed
	unacked    map[string]bool    // must be delivered on workSub unless an ack was sent
}

func newJournal() *journal {
	j := &journal{topic: map[string]*topicJournal{}, txns: newTxnJournal()}
	for _, t := range topics {
		j.topic[t] = &topicJournal{
			receipts: map[string]entryID{}, lastNumber: map[string]int{}, ackSent: map[string]bool{},
			confirmed: map[string]bool{}, unacked: map[string]bool{}, last: entryID{ledger: -1},
		}
	}

	return j
}

func (j *journal) receipt(topic, payload string, id pulsar.MessageID) {
	j.mu.Lock()
	defer j.mu.Unlock()

	j.topic[topic].receipts[payload] = idOf(id)
	j.totals.receipts++
}

func (j *journal) ackSent(topic, payload string) {
	j.mu.Lock()
	defer j.mu.Unlock()

	j.topic[topic].ackSent[payload] = true
}

func (j *journal) ackConfirmed(topic, payload string) {
	j.mu.Lock()
	defer j.mu.Unlock()

	j.topic[topic].confirmed[payload] = true
	j.totals.acks++
}

// untested names an operation that never succeeded, or returns "". A run whose load did nothing
// must not pass.
func (j *journal) untested() string {
	j.mu.Lock()
	defer j.mu.Unlock()

	switch {
	case j.totals.receipts == 0:
		return "no message got a receipt"
	case j.totals.seen == 0:
		return "no message was read"
	case j.totals.acks == 0:
		return "no acknowledgement was confirmed"
	}

	return ""
}

func (j *journal) summary() string {
	j.mu.Lock()
	defer j.mu.Unlock()

	return fmt.Sprintf("%d receipts, %d messages read, %d confirmed acknowledgements",
		j.totals.receipts, j.totals.seen, j.totals.acks)
}
