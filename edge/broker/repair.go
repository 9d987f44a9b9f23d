package broker

import (
	"errors"
	"fmt"
	"strings"

	"wayside/edge"
	"wayside/edge/async"
	"wayside/edge/catalog"
	"wayside/edge/txn"
)

// replaceCorruptValues overwrites each corrupt value with the replacement that cannot lose or
// expose messages, and deletes the values that have none. It runs before the catalog is loaded.
// If the store is full, the returned KV overlays the unsaved replacements, and the next start
// retries them.
func (b *Broker) replaceCorruptValues() (edge.KV, error) {
	unsaved := map[string][]byte{}
	for _, key := range b.store.Stats().Damage.Values {
		var err error
		value, action := catalog.ReplaceCorrupt(key, b.Summaries)
		if id, ok := txn.ParseRecordKey(key); ok {
			value, err = txn.RebuildRecord(id, b.scanAllTopics)
			action = "the transaction is aborted, unless a topic has already committed it"
		}

		if err == nil {
			err = async.Wait(b.ctx, func(done func(error)) { b.store.PutValue(key, value, done) })
			if errors.Is(err, edge.ErrStoreFull) {
				unsaved[key] = value
				err = nil
			}
		}

		if err != nil && !errors.Is(err, edge.ErrBadRequest) { // ErrBadRequest: the key itself is corrupt
			return nil, fmt.Errorf("replace corrupt value %q: %w", key, err)
		}

		b.opts.Logger.Error("metadata is corrupt and lost", "key", key, "action", action)
	}

	return overlayKV{b.store, unsaved}, nil
}

// overlayKV adds values that could not be saved to the scans of a store. Nil values are skipped.
type overlayKV struct {
	edge.KV
	unsaved map[string][]byte
}

// ScanValues visits the unsaved values first, in any order.
func (o overlayKV) ScanValues(prefix string, visit func(key string, value []byte) bool) error {
	for key, value := range o.unsaved {
		if value != nil && strings.HasPrefix(key, prefix) && !visit(key, value) {
			return nil
		}
	}

	return o.KV.ScanValues(prefix, visit)
}

// scanAllTopics visits the metadata of every stored entry, topic by topic. No topic may be loaded.
func (b *Broker) scanAllTopics(visit func(edge.TopicName, edge.Position, *edge.EntryMetadata)) error {
	for _, summary := range b.Summaries() {
		l, err := b.store.OpenLog(summary.Name, nil)
		if err != nil {
			return err
		}

		err = l.Scan(edge.Range{First: edge.Earliest, Last: edge.Latest},
			func(p edge.Position, m edge.EntryMetadata) bool {
				visit(summary.Name, p, &m)
				return true
			})
		if closeErr := async.Wait(b.ctx, l.Close); !errors.Is(closeErr, edge.ErrStoreFull) { // nothing was written
			err = errors.Join(err, closeErr)
		}

		if err != nil {
			return err
		}
	}

	return nil
}
