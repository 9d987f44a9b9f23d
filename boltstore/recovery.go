package boltstore

import (
	"bytes"
	"errors"
	"fmt"
	"slices"

	"go.etcd.io/bbolt"

	"wayside/edge"
)

// Every start runs these stages on the main file, after salvage if that was needed. Each
// stage detects its work from the files alone, so a crash during recovery is harmless.
//
//  1. loadTopics and repairTopics restore topic records from their copies and recreate
//     missing buckets. repairCatalog restores values from their mirror (mirror.go).
//  2. The journal is replayed (replaying.go).
//  3. relinkLedgers lists the ledgers whose metadata is lost (relink.go).
//  4. rejoinLedgers moves ledgers that continue in the journal into the main file.
//  5. If any stage found damage, auditRecent counts the loss (loss.go).

// recovery loads and repairs the files. It is used only while the store opens.
type recovery struct {
	store *Store

	staleKeys [][]byte // keys in the records bucket that are corrupt or misplaced
	restored  []*topic // topics whose record was read from its copy
	// intactCursors holds, for each topic with lost or corrupt cursors, the names of the
	// others. The whole journal is then replayed, to restore as many as possible.
	intactCursors     map[*topic]map[string]bool
	wantCursors       map[*topic]int // number of cursors that such a topic had
	needsAudit        bool           // a journal group or a ledger is incomplete
	formerMain        uint64         // number of the file that was salvaged, 0 for none
	incarnationsValid bool           // no giving of new birth ids was interrupted
	metadataLost      bool           // the main file has been lost, or records in it
}

// loadTopics fills the table of topics from the records and, where a record is missing or
// corrupt, from the copy in the topic's bucket.
func (rc *recovery) loadTopics(tx *bbolt.Tx) error {
	parts := map[string]string{}
	used, recorded := rc.store.committer.savedLease, map[uint64]bool{}
	add := func(n uint64, name edge.TopicName, meta topicMeta) *topic {
		for _, part := range []*string{&name.Domain, &name.Tenant, &name.Namespace} {
			*part = intern(parts, *part)
		}
		rc.store.table.topics[name] = &topic{number: n, name: name, meta: meta}
		used, recorded[n] = max(used, meta.open.info.Ledger+1), true
		return rc.store.table.topics[name]
	}
	err := tx.Bucket(bucketTopicMeta).ForEach(func(k, v []byte) error {
		n, ok := parseNumberKey(k)
		name, meta, err := decodeTopicMeta(v)
		if ok && err == nil && !misplacedTopicMeta(tx, n, name, rc.store.table.topics[name]) {
			add(n, name, meta)
			rc.store.nextTopic = max(rc.store.nextTopic, n+1)
		} else {
			rc.staleKeys = append(rc.staleKeys, bytes.Clone(k))
		}
		return nil
	})
	lost := 0
	c := tx.Bucket(bucketTopics).Cursor()
	for k, _ := c.First(); k != nil; k, _ = c.Next() {
		n, ok := parseNumberKey(k)
		if !ok || recorded[n] || hasKey(tx.Bucket(bucketDeleted), k) {
			continue
		}
		rc.store.nextTopic = max(rc.store.nextTopic, n+1)
		name, meta, err := readTopicMetaCopy(topicBucket(tx, n), n)
		other := rc.store.table.topics[name]
		if err != nil || other != nil && topicBucket(tx, other.number) != nil {
			lost++
			continue
		}
		if other != nil { // the same record under a corrupt key
			rc.staleKeys = append(rc.staleKeys, numberKey(other.number))
		}
		rc.restored = append(rc.restored, add(n, name, meta))
	}
	rc.store.ids.skipTo(used)
	for _, t := range rc.store.table.topics {
		rc.store.backlogBytes.Add(t.meta.backlogBytes)
		rc.store.activeTopics += boolToInt(t.meta.open.info.Entries() > 0)
	}
	if len(rc.restored) > 0 {
		rc.store.addRecoveryNote(fmt.Sprintf("%d topic records were restored from their copies", len(rc.restored)))
	}
	if lost = max(lost, len(rc.staleKeys)-len(rc.restored)); lost > 0 {
		rc.store.addRecoveryNote(fmt.Sprintf("%d topics have damaged records and are lost", lost))
		rc.store.loss.addUncounted()
		rc.metadataLost = true
	}
	return err
}

// misplacedTopicMeta reports whether an intact record lies under a corrupt key: the key is that
// of another topic, or it has no bucket while the same name is known already.
func misplacedTopicMeta(tx *bbolt.Tx, n uint64, name edge.TopicName, known *topic) bool {
	b := topicBucket(tx, n)
	owner, _, err := readTopicMetaCopy(b, n)
	return err == nil && owner != name || b == nil && known != nil
}

// readTopicMetaCopy reads the copy of a record from the bucket of topic n, which may be nil.
func readTopicMetaCopy(b *bbolt.Bucket, n uint64) (edge.TopicName, topicMeta, error) {
	if b == nil {
		return edge.TopicName{}, topicMeta{}, edge.ErrCorrupt
	}
	return decodeTopicMeta(unkeyCRC(n, keyTopicMeta, b.Get(keyTopicMeta)))
}

func hasKey(b *bbolt.Bucket, key []byte) bool {
	k, _ := b.Cursor().Seek(key)
	return bytes.Equal(k, key)
}

// repairTopics gives every topic a complete bucket and both copies of its record.
func (rc *recovery) repairTopics() error {
	rc.intactCursors, rc.wantCursors = map[*topic]map[string]bool{}, map[*topic]int{}
	todo := slices.Clone(rc.restored)
	incomplete := 0
	err := rc.store.main.view(func(tx *bbolt.Tx) error {
		for _, t := range rc.store.table.topics {
			b := topicBucket(tx, t.number)
			rc.checkCursors(t, b)
			missing := b == nil || b.Bucket(bucketLedgers) == nil || b.Bucket(bucketCursors) == nil || b.Bucket(bucketProperties) == nil ||
				b.Bucket(bucketProducers) == nil && t.meta.producers > 0
			if missing {
				incomplete++
			}
			if _, _, err := readTopicMetaCopy(b, t.number); missing || err != nil {
				todo = append(todo, t)
			}
		}
		return nil
	})
	if incomplete > 0 {
		rc.store.addRecoveryNote(fmt.Sprintf("%d topics have damaged metadata", incomplete))
	}
	if err == nil && len(rc.staleKeys) > 0 {
		err = rc.store.committer.update(func(g *commitBatch) (err error) {
			g.changed = true
			for _, k := range rc.staleKeys {
				err = errors.Join(err, deleteKey(g.tx.Bucket(bucketTopicMeta), k))
			}
			return err
		})
	}
	for batch := range slices.Chunk(todo, topicsPerTx) {
		if err != nil {
			break
		}
		rc.store.allocator.tryReserve(int64(len(batch)) * cursorBytes)
		err = rc.store.committer.update(func(g *commitBatch) (err error) {
			g.changed = true
			for _, t := range batch {
				err = errors.Join(err, rc.completeTopic(g.tx, t))
			}
			return err
		})
	}
	if err != nil && !isFull(err) { // on a full disk the next start tries again
		return fmt.Errorf("repair topics: %w", err)
	}
	return nil
}

// checkCursors notes whether cursors of t are lost or corrupt. b may be nil.
func (rc *recovery) checkCursors(t *topic, b *bbolt.Bucket) {
	intact, corrupt := map[string]bool{}, false
	if b != nil {
		corrupt = eachCursor(b, t.number, func(name string, _ edge.CursorState, err error) { intact[name] = !errors.Is(err, edge.ErrCorrupt) }) != nil
	}
	for _, ok := range intact {
		corrupt = corrupt || !ok
	}
	if corrupt || len(intact) < t.meta.cursors {
		rc.intactCursors[t], rc.wantCursors[t] = intact, t.meta.cursors
	}
}

// lostProperties replaces properties that recovery has lost. It is too short to have a checksum.
const lostProperties = "\x00"

// completeTopic creates what is missing of a topic's bucket and writes its record.
func (rc *recovery) completeTopic(tx *bbolt.Tx, t *topic) error {
	b, err := ensureBucket(rootBucket(tx), bucketTopics, numberKey(t.number))
	if err != nil {
		return err
	}
	if b.Bucket(bucketProducers) == nil && t.meta.producers > 0 {
		rc.store.lostMetadata(t, "producer sequences")
		t.meta.producers = 0
	}
	propertiesLost := b.Bucket(bucketProperties) == nil
	if _, err := makeTopicBucket(tx, t.number); err != nil {
		return err
	}
	if propertiesLost {
		// An invalid value makes Properties fail, so that the core rebuilds the list of
		// aborted transactions instead of assuming that it is empty.
		if err := putValue(b.Bucket(bucketProperties), keyValue, []byte(lostProperties)); err != nil {
			return err
		}
	}
	return putTopicMeta(tx, t.number, t.meta.encode(t.name))
}

// lostMetadata logs and counts the loss of a part of a topic's state.
func (s *Store) lostMetadata(t *topic, what string) {
	s.loss.addMetadata(t.name.String() + " " + what)
	s.logger().Error("topic metadata is damaged and lost", "topic", t.name.String(), "metadata", what)
}

// recoverLedgers runs the stages that follow the replay of the journal.
func (rc *recovery) recoverLedgers() error {
	for t, want := range rc.wantCursors {
		if rc.store.table.topics[t.name] == t && t.meta.cursors < want {
			rc.store.lostMetadata(t, fmt.Sprintf("%d subscriptions", want-t.meta.cursors))
		}
	}
	if err := rc.relinkLedgers(); err != nil {
		return fmt.Errorf("restore ledger metadata: %w", err)
	}
	if err := rc.recountVolumes(); err != nil && !isFull(err) {
		return fmt.Errorf("count the ledgers of volumes: %w", err)
	}
	if err := rc.rejoinLedgers(); err != nil {
		return fmt.Errorf("move salvaged ledgers: %w", err)
	}
	if rc.needsAudit || len(rc.store.recoveryNotes) > 0 {
		return rc.auditRecent()
	}
	return nil
}

// rejoinLedgers restores the invariant that a ledger with chunks in the journal lies in the
// main file or in no file. Salvage breaks it by turning the main file into a volume.
func (rc *recovery) rejoinLedgers() error {
	for t := range rc.store.table.unflushed {
		l, err := rc.store.loadLog(t)
		if err != nil {
			return err
		}
		id, v := t.journalRefs[0].ledger, l.currentView()
		i, ok := v.index(id)
		if !ok || v.file(i) == noFile || v.file(i) == rc.store.main.number {
			continue
		}
		if id == t.meta.open.info.Ledger {
			if err := rc.store.reclaimer.forceRoll(t); err != nil {
				return err
			}
		}
		for m := (&relocation{volume: v.file(i), topic: t, ledger: id, target: rc.store.main.number, live: &liveSet{}}); m.ledger != 0; {
			if err := rc.store.reclaimer.relocateBlocks(m); err != nil {
				return err
			}
		}
	}
	return nil
}

// auditRecent counts the loss in the main file, in the journal and in missing volumes. It
// leaves intact volumes to their readers, which bounds the time that a start takes.
func (rc *recovery) auditRecent() error {
	for _, t := range rc.store.table.topics {
		if t.quarantineErr != nil {
			continue
		}
		l, err := rc.store.loadLog(t)
		if err != nil {
			return err
		}
		v := l.currentView()
		for i := range v.ledgers.Len() {
			if n := v.file(i); n == rc.store.main.number || n == rc.formerMain || rc.store.table.files.get(n) == nil {
				if err := l.audit(v.ledgers.At(i).Ledger); err != nil {
					return fmt.Errorf("count lost messages of %s: %w", t.name, err)
				}
			}
		}
	}
	return nil
}
