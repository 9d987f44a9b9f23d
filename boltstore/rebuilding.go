package boltstore

import (
	"errors"
	"fmt"
	"maps"
	"slices"

	"go.etcd.io/bbolt"

	"wayside/boltstore/journal"
	"wayside/edge"
)

// Every segment of the journal tells the names of the topics that it has records of, so
// that topics whose main file was lost come back with what the journal has of them:
// recordTopic is told once in a segment, with the topic as it stood before that group.
// Entries that lay in the lost file are lost, and acknowledgements that were only there are
// forgotten. Deletions are told too, or what was deleted not long ago would come back.
//
// Its body is the four parts of the name, the open ledger, and names and mark-deletes of
// cursors, as far as maxTold allows.

// tellTopics adds to the payload what its segment does not tell yet.
func (g *group) tellTopics() {
	s := g.store
	turns := s.table.log.Left() < int64(len(s.committer.arena)+toldBytes*len(g.touched))
	for _, w := range g.touched {
		if turns || s.committer.telling == 0 || w.topic.told != s.committer.telling {
			g.record(recordTopic, w, w.tell)
			w.told = true
		}
	}
}

// toldBytes is about what is told of a topic.
const toldBytes = 256

// tell appends the body of a recordTopic.
func (w *touch) tell(b []byte) []byte {
	var marks []mark
	if w.led != nil {
		marks = w.led.marks
	}
	return appendTopicHeader(b, w.topic.name, &w.topic.rec.open, marks)
}

// tellDeleted tells which topics the group has deleted, before anybody is answered.
func (g *group) tellDeleted() {
	s := g.store
	if !s.serving {
		return
	}
	g.beginPayload()
	for _, w := range g.touched {
		if w.deleted {
			g.record(recordEnd, w, func(b []byte) []byte { return b })
		}
	}
	at, number, err := s.table.log.Append(s.committer.arena)
	if err != nil {
		s.logger().Warn("a deletion is not in the journal: the topic would come back if the main file were lost", "error", err)
		if s.table.log.Failed() != nil {
			s.committer.setFailure(err)
		}
		return
	}
	s.syncs.Add(1)
	s.checkpointer.noteCommit(at, number, len(s.committer.arena))
	s.committer.telling = at.Segment
}

// toldTopic is what the journal tells of one that the main file does not know.
type toldTopic struct {
	topic
	marks []mark
}

// rebuilding gathers topics that the main file has lost.
type rebuilding struct {
	known map[uint64]bool
	told  map[uint64]*toldTopic
	ended map[uint64]uint64 // birth ids of topics that were deleted
	next  uint64            // number that no topic has had
}

// group looks for topics in a group.
func (r *rebuilding) group(g journal.Group) error {
	if g.Rotten {
		return nil
	}
	return eachChange(g.Data, func(c change) {
		kind, key, birth := c.kind, c.topic, c.birth
		r.next = max(r.next, key+1)
		if kind == recordEnd {
			r.ended[key] = birth
			delete(r.told, key)
		}
		if kind != recordTopic || r.known[key] || r.told[key] != nil {
			return
		}
		name, open, marks, ok := c.topicHeader()
		if !ok {
			return
		}
		t := toldTopic{topic{key: key, name: name}, marks}
		t.rec = recordFromJournal(open)
		t.rec.birth = birth
		r.told[key] = &t
	})
}

// recordFromJournal returns the record of a topic of which only the open ledger is known.
// The ledger keeps its span, so that readers get the entries outside the journal as lost.
func recordFromJournal(open place) record {
	open.file = noFile
	return record{open: open, first: open.before(), filed: open.span.Start().Next()}
}

// rebuild makes topics anew that the main file has lost and the journal knows.
func (rc *recovery) rebuild() error {
	r := rebuilding{known: map[uint64]bool{}, told: map[uint64]*toldTopic{}, ended: map[uint64]uint64{}}
	for _, t := range rc.store.table.topics {
		r.known[t.key] = true
	}
	if _, err := rc.store.table.log.Replay(0, r.group); err != nil {
		return err
	}
	rc.store.nextTopic = max(rc.store.nextTopic, r.next)
	if err := rc.endAgain(r.ended); err != nil {
		return fmt.Errorf("delete topics again: %w", err)
	}
	names := map[edge.TopicName]bool{}
	for name := range rc.store.table.topics {
		names[name] = true
	}
	keys := slices.Sorted(maps.Keys(r.told))
	slices.Reverse(keys) // of topics with one name the newest counts
	var list []*toldTopic
	for _, key := range keys {
		if t := r.told[key]; !names[t.name] {
			names[t.name] = true
			list = append(list, t)
		}
	}
	for batch := range slices.Chunk(list, turnTopics) {
		if err := rc.makeTold(batch); err != nil {
			return fmt.Errorf("rebuild topics from the journal: %w", err)
		}
	}
	if len(list) > 0 {
		rc.store.remark(fmt.Sprintf("%d topics were rebuilt from the journal, without what was in the lost file", len(list)))
	}
	return nil
}

// endAgain deletes topics that an older main file still has.
func (rc *recovery) endAgain(ended map[uint64]uint64) error {
	var list []*topic
	for _, t := range rc.store.table.topics {
		if birth, ok := ended[t.key]; ok && sameFamily(birth, t.rec.birth) {
			list = append(list, t)
		}
	}
	for batch := range slices.Chunk(list, turnTopics) {
		err := rc.store.committer.change(func(g *group) error {
			for _, t := range batch {
				if err := (&deleteOp{s: rc.store, name: t.name}).apply(g); err != nil {
					return err
				}
			}
			return nil
		})
		if err != nil {
			return err
		}
	}
	return nil
}

// makeTold writes topics into the main file.
func (rc *recovery) makeTold(batch []*toldTopic) error {
	rc.store.allocator.makeTail(int64(len(batch)) * cursorBytes)
	err := rc.store.committer.change(func(g *group) error {
		g.changed = true
		for _, t := range batch {
			if err := rc.putTold(g.tx, t); err != nil {
				return err
			}
		}
		// A crash must not keep the next start from replaying these topics in full.
		return g.tx.Bucket(bucketMeta).Delete(metaSettled)
	})
	if err != nil {
		return err
	}
	for _, t := range batch {
		rc.store.table.topics[t.name] = &t.topic
		rc.store.ids.start(t.rec.open.span.Ledger + 1)
		rc.intactCursors[&t.topic] = nil
	}
	return nil
}

func (rc *recovery) putTold(tx *bbolt.Tx, t *toldTopic) error {
	if b := topicBucket(tx, t.key); b != nil { // only the record was lost
		places, _, err := readPlaces(b, t.key)
		for _, p := range slices.Backward(places) {
			if p.span.Ledger >= t.rec.open.span.Ledger {
				err = errors.Join(err, deleteKey(b.Bucket(bucketLedgers), ledgerKey(p.span.Ledger))) // the replay adds it again
			} else {
				t.rec.closed, t.rec.first, t.rec.tail = t.rec.closed+1, p.before(), edge.Max(t.rec.tail, p.span.End())
			}
		}
		if err != nil {
			return err
		}
	}
	t.rec.cursors = len(t.marks)
	if err := rc.completeTopic(tx, &t.topic); err != nil {
		return err
	}
	for _, m := range t.marks {
		if err := putCursor(topicBucket(tx, t.key), t.key, m.name, &edge.CursorState{MarkDelete: m.at}); err != nil {
			return err
		}
	}
	return nil
}
