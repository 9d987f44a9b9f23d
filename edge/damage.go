package edge

import (
	"encoding/json"
	"errors"
	"fmt"
	"strconv"
	"strings"
)

// Damage reports what a store has found to be unreadable since it was opened. The store
// finds most structural damage while opening. It finds a corrupt entry when a consumer
// first reads it.
type Damage struct {
	// Messages and Entries count stored data that is lost, whether or not a subscription
	// had acknowledged it. Each message counts once, also across restarts.
	// If a ledger's metadata is lost too, Entries
	// is an estimate.
	Messages, Entries int64
	// Topics lists the topics with the largest losses, largest first, at most MaxDamageTopics.
	Topics []TopicLoss
	// Uncounted reports that the records needed to count the loss are themselves lost,
	// for example with the main file. Messages is then an estimate.
	Uncounted bool
	// TornCommit reports that opening discarded an incomplete last commit. If a power cut
	// interrupted it, it was never acknowledged and nothing is lost.
	TornCommit bool
	// Metadata counts corrupt or lost subscription states, topic properties, producer
	// sequences and values.
	Metadata int64
	// Quarantined counts topics that refuse writes until the next start repairs them.
	Quarantined int
	// Values lists the keys of the values that were corrupt at opening. ScanValues skips them.
	Values []string
}

// MaxDamageTopics bounds Damage.Topics.
const MaxDamageTopics = 20

// TopicLoss is one topic's share of a Damage.
type TopicLoss struct {
	Topic    string `json:"topic"`
	Messages int64  `json:"messages"`
	Entries  int64  `json:"entries"`
}

// addProblems appends the health problems that d causes.
func (d *Damage) addProblems(l *Problems) {
	if d.Messages > 0 {
		worst := d.Topics[0]
		l.AddIncident("messages_lost", SeverityError, d.Messages, "message",
			fmt.Sprintf("lost to storage damage, including %d of %s; check the storage device with wayside doctor", worst.Messages, worst.Topic))
	}
	if d.Uncounted {
		l.AddIncident("messages_lost_uncounted", SeverityError, 1, "",
			"an unknown number of messages may be lost, because the records that count them are damaged; see the log")
	}
	if d.TornCommit {
		l.Add("commit_discarded", SeverityInfo, "an incomplete last commit was discarded at startup; this is normal after a power cut, otherwise check the storage device with wayside doctor")
	}
	l.AddIncident("metadata_lost", SeverityError, d.Metadata, "record",
		"of subscriptions, policies or other metadata lost to storage damage; the log names each one")
	if d.Quarantined > 0 {
		l.Add("topic_quarantined", SeverityError, "%d damaged topics refuse writes; restart the broker to repair them", d.Quarantined)
	}
}

// replaceDamagedValues overwrites each corrupt value with the replacement that cannot lose or
// expose messages, and deletes the values that have none. It runs before the catalog is loaded.
// It returns the replacements that a full store has refused; the next start makes them again.
func (b *Broker) replaceDamagedValues() (replacements, error) {
	unsaved := replacements{}
	for _, key := range b.store.Stats().Damage.Values {
		value, action, err := b.replacementFor(key)
		if err == nil {
			err = wait(b.run, func(done func(error)) { b.store.PutValue(key, value, done) })
			if errors.Is(err, ErrStoreFull) {
				unsaved[key], err = value, nil
			}
		}
		if err != nil && !errors.Is(err, ErrBadRequest) { // ErrBadRequest: the key itself is corrupt
			return nil, fmt.Errorf("replace corrupt value %q: %w", key, err)
		}
		b.opts.Logger.Error("metadata is corrupt and lost", "key", key, "action", action)
	}
	return unsaved, nil
}

// replacements holds values by key that stand in for corrupt ones. A nil value is deleted.
type replacements map[string][]byte

// scan is like values.ScanValues, but also visits the replacements, first and in any order.
func (r replacements) scan(values KV, prefix string, visit func(key string, value []byte) bool) error {
	for key, value := range r {
		if value != nil && strings.HasPrefix(key, prefix) && !visit(key, value) {
			return nil
		}
	}
	return values.ScanValues(prefix, visit)
}

// replacementFor returns the value to store under a corrupt key, or nil, and describes its effect.
func (b *Broker) replacementFor(key string) (value []byte, action string, err error) {
	switch {
	case strings.HasPrefix(key, keyPolicies):
		value, err = json.Marshal(Policies{
			Retention: &Retention{Minutes: -1, MiB: -1}, TTL: new(int64(0)),
			InactiveTopics: &InactiveTopics{Mode: InactiveUnsubscribed, Seconds: 1},
		})
		return value, "all messages are retained until you set the policies again", err
	case strings.HasPrefix(key, keyTenant), strings.HasPrefix(key, keyNamespace):
		return []byte("{}"), "recreated with default settings", nil
	case strings.HasPrefix(key, keyParts):
		for _, r := range b.store.Summaries() { // sorted as text, so the last one need not be the highest
			if base, i := r.Name.Partition(); i >= 0 && keyParts+base.String() == key {
				n, _ := strconv.Atoi(string(value))
				value = strconv.AppendInt(nil, int64(max(n, i+1)), 10)
			}
		}
		return value, "partition count derived from the existing partitions", nil
	case strings.HasPrefix(key, keyTxnOpen):
		if id, err := strconv.ParseUint(key[len(keyTxnOpen):], 16, 64); err == nil {
			value, err = b.rebuildTxnRecord(TxnID{Least: id})
			return value, "the transaction is aborted, unless a topic has already committed it", err
		}
	}
	return nil, "deleted", nil
}

// rebuildTxnRecord finds the topics of a transaction by scanning all entries. Without a record,
// its entries would be delivered as if it had committed.
func (b *Broker) rebuildTxnRecord(id TxnID) ([]byte, error) {
	record := txnRecord{State: TxnAborting}
	for _, r := range b.Summaries() {
		l, err := b.store.OpenLog(r.Name, nil)
		if err != nil {
			return nil, err
		}
		found := false
		err = l.Scan(Range{Earliest, Latest}, func(p Position, f EntryMetadata) bool {
			if !f.InTxn || f.Txn != id {
				return true
			}
			if !found {
				found, record.Topics = true, append(record.Topics, txnTopic{r.Name.String(), p.Ledger, p.Entry - 1})
			}
			if f.Marker == markerCommit {
				record.State = TxnCommitting
			}
			return true
		})
		if closeErr := wait(b.run, l.Close); !errors.Is(closeErr, ErrStoreFull) { // nothing was written
			err = errors.Join(err, closeErr)
		}
		if err != nil {
			return nil, err
		}
	}
	return json.Marshal(record)
}

// rebuildState replaces corrupt topic properties. It recovers the aborted transactions from
// the markers in the topic. A transaction that has no marker and is unknown to the coordinator
// never committed.
func (t *Topic) rebuildState() error {
	buf := txnBuffer{open: map[TxnID]*openTxn{}}
	err := t.ledger.Scan(Range{Earliest, Latest}, func(p Position, f EntryMetadata) bool {
		switch {
		case !f.InTxn:
		case f.Marker == 0:
			if buf.open[f.Txn] == nil {
				buf.open[f.Txn] = &openTxn{}
			}
			buf.open[f.Txn].add(p, lastEntry{})
		case f.Marker == markerAbort:
			buf.abort(f.Txn)
			buf.marked(p)
			fallthrough
		default:
			delete(buf.open, f.Txn)
		}
		return true
	})
	if err != nil {
		return fmt.Errorf("rebuild topic state: %w", err)
	}
	for _, part := range t.broker.txns.on(t.name) {
		delete(buf.open, part.id)
	}
	for id := range buf.open {
		t.broker.opts.Logger.Error("aborting a transaction whose record is lost", "topic", t.name.String(), "transaction", id.String())
		buf.abort(id)
	}
	if buf.remembered() > 0 {
		t.state.Txns = &txnFacts{Aborted: buf.encode()}
	}
	t.ledger.SetProperties(t.state.encode(), func(error) {}) // after a failure, the next load rebuilds it again
	return nil
}
