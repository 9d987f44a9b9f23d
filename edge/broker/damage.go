package broker

import (
	"encoding/json"
	"errors"
	"fmt"
	"strconv"
	"strings"

	"wayside/edge"
)

// replaceDamagedValues overwrites each corrupt value with the replacement that cannot lose or
// expose messages, and deletes the values that have none. It runs before the catalog is loaded.
// It returns the replacements that a full store has refused; the next start makes them again.
func (b *Broker) replaceDamagedValues() (replacements, error) {
	unsaved := replacements{}
	for _, key := range b.store.Stats().Damage.Values {
		value, action, err := b.replacementFor(key)
		if err == nil {
			err = wait(b.run, func(done func(error)) { b.store.PutValue(key, value, done) })
			if errors.Is(err, edge.ErrStoreFull) {
				unsaved[key], err = value, nil
			}
		}
		if err != nil && !errors.Is(err, edge.ErrBadRequest) { // ErrBadRequest: the key itself is corrupt
			return nil, fmt.Errorf("replace corrupt value %q: %w", key, err)
		}
		b.opts.Logger.Error("metadata is corrupt and lost", "key", key, "action", action)
	}
	return unsaved, nil
}

// replacements holds values by key that stand in for corrupt ones. A nil value is deleted.
type replacements map[string][]byte

// scan is like values.ScanValues, but also visits the replacements, first and in any order.
func (r replacements) scan(values edge.KV, prefix string, visit func(key string, value []byte) bool) error {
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
			value, err = b.rebuildTxnRecord(edge.TxnID{Least: id})
			return value, "the transaction is aborted, unless a topic has already committed it", err
		}
	}
	return nil, "deleted", nil
}

// rebuildTxnRecord finds the topics of a transaction by scanning all entries. Without a record,
// its entries would be delivered as if it had committed.
func (b *Broker) rebuildTxnRecord(id edge.TxnID) ([]byte, error) {
	record := txnRecord{State: TxnAborting}
	for _, r := range b.Summaries() {
		l, err := b.store.OpenLog(r.Name, nil)
		if err != nil {
			return nil, err
		}
		found := false
		err = l.Scan(edge.Range{edge.Earliest, edge.Latest}, func(p edge.Position, f edge.EntryMetadata) bool {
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
		if closeErr := wait(b.run, l.Close); !errors.Is(closeErr, edge.ErrStoreFull) { // nothing was written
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
	buf := txnBuffer{open: map[edge.TxnID]*openTxn{}}
	err := t.ledger.Scan(edge.Range{edge.Earliest, edge.Latest}, func(p edge.Position, f edge.EntryMetadata) bool {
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
