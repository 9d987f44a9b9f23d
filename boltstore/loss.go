package boltstore

import (
	"cmp"
	"encoding/binary"
	"errors"
	"maps"
	"slices"
	"strings"
	"sync"

	"go.etcd.io/bbolt"

	"wayside/edge"
)

// Loss is counted per ledger, by one formula: what the ledger's span says was stored, minus
// what can be read, minus what was deleted on purpose to reclaim space. A read that finds
// entries missing audits their whole ledger once. The count is therefore exact for batches
// too, and does not depend on how many subscriptions run into the gap. The result is
// stored with the ledger, so that later runs do not report the same loss again.

// lossTable holds the damage found since opening. It is safe for concurrent use.
type lossTable struct {
	mu         sync.Mutex
	ledgers    map[ledgerID]*ledgerLoss
	metadata   map[string]bool // descriptions of lost metadata, at most maxLostMetadata
	values     []string        // keys that were corrupt at opening
	uncounted  bool
	tornCommit bool // set only while opening
}

type ledgerID struct {
	topic  uint64
	ledger int64
}

// ledgerLoss is the result of a ledger's audit.
type ledgerLoss struct {
	topic   edge.TopicName
	lost    count        // without earlier
	earlier count        // what earlier runs have reported
	missing []edge.Range // ascending; the last may cover intact entries too
}

// count is a number of entries and of the messages in them.
type count struct{ entries, messages int64 }

const (
	maxLostMetadata = 1000
)

// addUncounted records that messages may be lost that cannot be counted.
func (t *lossTable) addUncounted() {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.uncounted = true
}

// addMetadata counts lost metadata, once for each description.
func (t *lossTable) addMetadata(what string) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.metadata == nil {
		t.metadata = map[string]bool{}
	}
	if len(t.metadata) < maxLostMetadata {
		t.metadata[what] = true
	}
}

// covers reports whether an audit has already found all of r to be missing.
func (t *lossTable) covers(id ledgerID, r edge.Range) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	l := t.ledgers[id]
	return l != nil && slices.ContainsFunc(l.missing, func(m edge.Range) bool { return m.Contains(r.First) && m.Contains(r.Last) })
}

// put stores the result of an audit, in which l.lost still includes l.earlier, and reports
// whether the ledger's loss has grown.
func (t *lossTable) put(id ledgerID, l ledgerLoss) (grown bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.ledgers == nil {
		t.ledgers = map[ledgerID]*ledgerLoss{}
	}
	var old count
	if before := t.ledgers[id]; before != nil {
		old, l.earlier = before.lost, before.earlier
	}
	l.lost = l.lost.minus(l.earlier)
	l.lost = count{max(l.lost.entries, old.entries), max(l.lost.messages, old.messages)}
	t.ledgers[id] = &l
	return l.lost != old
}

// trimmed frees what is not needed of a trimmed ledger's audit. Its loss stays counted.
func (t *lossTable) trimmed(id ledgerID) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if l := t.ledgers[id]; l != nil && l.lost == (count{}) {
		delete(t.ledgers, id)
	} else if l != nil {
		l.missing = nil
	}
}

func (t *lossTable) report() edge.Damage {
	t.mu.Lock()
	defer t.mu.Unlock()
	d := edge.Damage{Uncounted: t.uncounted, TornCommit: t.tornCommit, Metadata: int64(len(t.metadata)), Values: slices.Clone(t.values)}
	topics := map[edge.TopicName]edge.TopicLoss{}
	for _, l := range t.ledgers {
		if l.lost != (count{}) {
			sum := topics[l.topic]
			topics[l.topic] = edge.TopicLoss{Topic: l.topic.String(), Messages: sum.Messages + l.lost.messages, Entries: sum.Entries + l.lost.entries}
			d.Messages += l.lost.messages
			d.Entries += l.lost.entries
		}
	}
	d.Topics = slices.SortedFunc(maps.Values(topics), func(a, b edge.TopicLoss) int {
		return cmp.Or(cmp.Compare(b.Messages, a.Messages), strings.Compare(a.Topic, b.Topic))
	})
	d.Topics = d.Topics[:min(len(d.Topics), edge.MaxDamageTopics)]
	return d
}

// countMissing audits the ledgers of ranges that a read could not return. It blocks while
// it reads them.
func (l *topicLog) countMissing(missing []edge.Range) {
	for _, r := range missing {
		if l.store.loss.covers(ledgerID{l.topic.number, r.First.Ledger}, r) {
			continue
		}
		if err := l.audit(r.First.Ledger); err != nil {
			l.store.loss.addUncounted()
			l.store.logger().Error("failed to count lost messages", "topic", l.topic.name.String(), "ledger", r.First.Ledger, "error", err)
		}
	}
}

// audit reads a whole ledger and records how much of it is lost.
func (l *topicLog) audit(id int64) error {
	s := l.store
	for {
		v := l.currentView()
		i, ok := v.index(id)
		if !ok {
			return nil // trimmed
		}
		loss := &ledgerLoss{topic: l.topic.name}
		var err error
		loss.missing, loss.lost, err = l.findMissing(v, i)
		var reclaimed count
		if err == nil && len(loss.missing) > 0 {
			err = s.table.viewTopic(l.topic, func(b *bbolt.Bucket) error {
				reclaimed, loss.earlier = getCount(b, l.topic.number, reclaimedKey(id)), getCount(b, l.topic.number, lostKey(id))
				return nil
			})
		}
		switch now := l.currentView(); {
		case v.relocated(now, id) || errors.Is(err, errFlushed) && v != now:
			continue
		case l.stale():
			return nil
		case err != nil && !errors.Is(err, edge.ErrCorrupt):
			return err
		case len(loss.missing) == 0:
			return nil
		}
		loss.lost = loss.lost.minus(reclaimed)
		if s.loss.put(ledgerID{l.topic.number, id}, *loss) {
			s.queue.put(&lossOp{l.topic, id, loss.lost})
			s.logger().Error("stored messages are damaged and lost", "topic", l.topic.name.String(), "ledger", id,
				"messages", loss.lost.messages, "entries", loss.lost.entries)
		}
		return nil
	}
}

// stale reports whether l's view is no longer kept up to date, because it was closed or
// its topic deleted. Entries that it cannot find may then have been moved or swept.
func (l *topicLog) stale() bool {
	s := l.store
	s.table.mu.RLock()
	defer s.table.mu.RUnlock()
	return s.serving && (s.table.topics[l.topic.name] != l.topic || s.logs[l.topic] != l)
}

// index returns the position of a ledger in v.spans.
func (v *view) index(id int64) (int, bool) {
	if id == v.ledgers.Open.Ledger {
		return len(v.ledgers.Closed), true
	}
	return slices.BinarySearchFunc(v.ledgers.Closed, id, func(s edge.LedgerInfo, id int64) int { return cmp.Compare(s.Ledger, id) })
}

// relocated reports whether a ledger of v has been trimmed or moved to another file in a newer view.
func (v *view) relocated(newer *view, id int64) bool {
	i, _ := v.index(id)
	j, ok := newer.index(id)
	return !ok || v.file(i) != newer.file(j)
}

// lossOp stores how much of a ledger has been reported as lost. If it fails, the next run
// reports the loss again.
type lossOp struct {
	topic *topic
	id    int64
	lost  count
}

func (op *lossOp) log() *topicLog { return nil }
func (op *lossOp) size() int      { return pageSize }
func (op *lossOp) finish(error)   {}

func (op *lossOp) prepare(g *commitBatch) error {
	g.needsCommit = true
	return nil
}

func (op *lossOp) apply(g *commitBatch) error {
	t := op.topic
	if g.find(t.name) != t || t.quarantineErr != nil || op.id <= t.meta.lastTrimmed.Ledger {
		return nil
	}
	b, err := g.bucket(t)
	if err != nil {
		return err
	}
	g.changed = true
	return putCount(b, t.number, lostKey(op.id), op.lost)
}

// getCount reads an amount from a topic's bucket. One that is missing or corrupt is zero.
func getCount(b *bbolt.Bucket, topic uint64, key []byte) count {
	v, err := checkCRC(unkeyCRC(topic, key, getValue(b.Bucket(bucketLedgers), key)))
	if err != nil {
		return count{}
	}
	d := decoder{b: v}
	return count{d.varint(), d.varint()}
}

func putCount(b *bbolt.Bucket, topic uint64, key []byte, a count) error {
	ledgers, err := ensureBucket(b, bucketLedgers)
	if err != nil {
		return err
	}
	return putKeyed(ledgers, topic, key, appendCRC(binary.AppendVarint(binary.AppendVarint(nil, a.entries), a.messages)))
}

func (a count) plus(b count) count  { return count{a.entries + b.entries, a.messages + b.messages} }
func (a count) minus(b count) count { return count{a.entries - b.entries, a.messages - b.messages} }

// addReclaimed records the deletion of acknowledged chunks, so that an audit does not
// mistake them for a loss.
func addReclaimed(b *bbolt.Bucket, topic uint64, id int64, more count) error {
	if more == (count{}) {
		return nil
	}
	return putCount(b, topic, reclaimedKey(id), getCount(b, topic, reclaimedKey(id)).plus(more))
}

func (c *block) totals() count { return count{int64(c.count), int64(c.messages)} }
