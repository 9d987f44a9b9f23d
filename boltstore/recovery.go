package boltstore

import (
	"bytes"
	"errors"
	"fmt"
	"slices"

	"go.etcd.io/bbolt"

	"wayside/boltstore/internal/format"
	"wayside/boltstore/internal/gcplan"
	"wayside/boltstore/internal/index"
	"wayside/boltstore/internal/vfs"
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

	staleKeys [][]byte       // keys in the records bucket that are corrupt or misplaced
	restored  []*index.Topic // topics whose record was read from its copy
	// IntactCursors holds, for each topic with lost or corrupt cursors, the names of the
	// others. The whole journal is then replayed, to restore as many as possible.
	intactCursors     map[*index.Topic]map[string]bool
	wantCursors       map[*index.Topic]int // number of cursors that such a topic had
	needsAudit        bool                 // a journal group or a ledger is incomplete
	formerMain        uint64               // number of the file that was salvaged, 0 for none
	incarnationsValid bool                 // no giving of new birth ids was interrupted
	metadataLost      bool                 // the main file has been lost, or records in it
}

// loadTopics fills the table of topics from the records and, where a record is missing or
// corrupt, from the copy in the topic's bucket.
func (rc *recovery) loadTopics(tx *bbolt.Tx) error {
	parts := map[string]string{}
	used, recorded := rc.store.committer.savedLease, map[uint64]bool{}
	add := func(n uint64, name edge.TopicName, meta format.TopicMeta) *index.Topic {
		for _, part := range []*string{&name.Domain, &name.Tenant, &name.Namespace} {
			*part = intern(parts, *part)
		}
		rc.store.table.Topics[name] = &index.Topic{Number: n, Name: name, Meta: meta}
		used, recorded[n] = max(used, meta.Open.Info.Ledger+1), true
		return rc.store.table.Topics[name]
	}
	err := tx.Bucket(format.BucketTopicMeta).ForEach(func(k, v []byte) error {
		n, ok := format.ParseNumberKey(k)
		name, meta, err := format.DecodeTopicMeta(v)
		if ok && err == nil && !misplacedTopicMeta(tx, n, name, rc.store.table.Topics[name]) {
			add(n, name, meta)
			rc.store.nextTopic = max(rc.store.nextTopic, n+1)
		} else {
			rc.staleKeys = append(rc.staleKeys, bytes.Clone(k))
		}
		return nil
	})
	lost := 0
	c := tx.Bucket(format.BucketTopics).Cursor()
	for k, _ := c.First(); k != nil; k, _ = c.Next() {
		n, ok := format.ParseNumberKey(k)
		if !ok || recorded[n] || hasKey(tx.Bucket(format.BucketDeleted), k) {
			continue
		}
		rc.store.nextTopic = max(rc.store.nextTopic, n+1)
		name, meta, err := format.ReadTopicMetaCopy(format.TopicBucket(tx, n), n)
		other := rc.store.table.Topics[name]
		if err != nil || other != nil && format.TopicBucket(tx, other.Number) != nil {
			lost++
			continue
		}
		if other != nil { // the same record under a corrupt key
			rc.staleKeys = append(rc.staleKeys, format.NumberKey(other.Number))
		}
		rc.restored = append(rc.restored, add(n, name, meta))
	}
	rc.store.ids.SkipTo(used)
	for _, t := range rc.store.table.Topics {
		rc.store.backlogBytes.Add(t.Meta.BacklogBytes)
		rc.store.activeTopics += boolToInt(t.Meta.Open.Info.Entries() > 0)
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
func misplacedTopicMeta(tx *bbolt.Tx, n uint64, name edge.TopicName, known *index.Topic) bool {
	b := format.TopicBucket(tx, n)
	owner, _, err := format.ReadTopicMetaCopy(b, n)
	return err == nil && owner != name || b == nil && known != nil
}

func hasKey(b *bbolt.Bucket, key []byte) bool {
	k, _ := b.Cursor().Seek(key)
	return bytes.Equal(k, key)
}

// repairTopics gives every topic a complete bucket and both copies of its record.
func (rc *recovery) repairTopics() error {
	rc.intactCursors, rc.wantCursors = map[*index.Topic]map[string]bool{}, map[*index.Topic]int{}
	todo := slices.Clone(rc.restored)
	incomplete := 0
	err := rc.store.main.View(func(tx *bbolt.Tx) error {
		for _, t := range rc.store.table.Topics {
			b := format.TopicBucket(tx, t.Number)
			rc.checkCursors(t, b)
			missing := b == nil || b.Bucket(format.BucketLedgers) == nil || b.Bucket(format.BucketCursors) == nil || b.Bucket(format.BucketProperties) == nil ||
				b.Bucket(format.BucketProducers) == nil && t.Meta.Producers > 0
			if missing {
				incomplete++
			}
			if _, _, err := format.ReadTopicMetaCopy(b, t.Number); missing || err != nil {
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
				err = errors.Join(err, format.DeleteKey(g.tx.Bucket(format.BucketTopicMeta), k))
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
	if err != nil && !vfs.IsFull(err) { // on a full disk the next start tries again
		return fmt.Errorf("repair topics: %w", err)
	}
	return nil
}

// checkCursors notes whether cursors of t are lost or corrupt. b may be nil.
func (rc *recovery) checkCursors(t *index.Topic, b *bbolt.Bucket) {
	intact, corrupt := map[string]bool{}, false
	if b != nil {
		corrupt = format.EachCursor(b, t.Number, func(name string, _ edge.CursorState, err error) { intact[name] = !errors.Is(err, edge.ErrCorrupt) }) != nil
	}
	for _, ok := range intact {
		corrupt = corrupt || !ok
	}
	if corrupt || len(intact) < t.Meta.Cursors {
		rc.intactCursors[t], rc.wantCursors[t] = intact, t.Meta.Cursors
	}
}

// completeTopic creates what is missing of a topic's bucket and writes its record.
func (rc *recovery) completeTopic(tx *bbolt.Tx, t *index.Topic) error {
	b, err := format.EnsureBucket(format.RootBucket(tx), format.BucketTopics, format.NumberKey(t.Number))
	if err != nil {
		return err
	}
	if b.Bucket(format.BucketProducers) == nil && t.Meta.Producers > 0 {
		rc.store.lostMetadata(t, "producer sequences")
		t.Meta.Producers = 0
	}
	propertiesLost := b.Bucket(format.BucketProperties) == nil
	if _, err := format.MakeTopicBucket(tx, t.Number); err != nil {
		return err
	}
	if propertiesLost {
		// An invalid value makes Properties fail, so that the core rebuilds the list of
		// aborted transactions instead of assuming that it is empty.
		if err := format.PutValue(b.Bucket(format.BucketProperties), format.KeyValue, []byte(format.LostProperties)); err != nil {
			return err
		}
	}
	return format.PutTopicMeta(tx, t.Number, t.Meta.Encode(t.Name))
}

// lostMetadata logs and counts the loss of a part of a topic's state.
func (s *Store) lostMetadata(t *index.Topic, what string) {
	s.loss.addMetadata(t.Name.String() + " " + what)
	s.logger().Error("topic metadata is damaged and lost", "topic", t.Name.String(), "metadata", what)
}

// recoverLedgers runs the stages that follow the replay of the journal.
func (rc *recovery) recoverLedgers() error {
	for t, want := range rc.wantCursors {
		if rc.store.table.Topics[t.Name] == t && t.Meta.Cursors < want {
			rc.store.lostMetadata(t, fmt.Sprintf("%d subscriptions", want-t.Meta.Cursors))
		}
	}
	if err := rc.relinkLedgers(); err != nil {
		return fmt.Errorf("restore ledger metadata: %w", err)
	}
	if err := rc.recountVolumes(); err != nil && !vfs.IsFull(err) {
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
	for t := range rc.store.table.Unflushed {
		l, err := rc.store.loadLog(t)
		if err != nil {
			return err
		}
		id, v := t.JournalRefs[0].Ledger, l.CurrentView()
		i, ok := v.Index(id)
		if !ok || v.File(i) == format.NoFile || v.File(i) == rc.store.main.Number {
			continue
		}
		if id == t.Meta.Open.Info.Ledger {
			if err := rc.store.reclaimer.forceRoll(t); err != nil {
				return err
			}
		}
		for m := (&relocation{volume: v.File(i), topic: t, ledger: id, target: rc.store.main.Number, live: &gcplan.LiveSet{}}); m.ledger != 0; {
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
	for _, t := range rc.store.table.Topics {
		if t.QuarantineErr != nil {
			continue
		}
		l, err := rc.store.loadLog(t)
		if err != nil {
			return err
		}
		v := l.CurrentView()
		for i := range v.Ledgers.Len() {
			if n := v.File(i); n == rc.store.main.Number || n == rc.formerMain || rc.store.table.Files.Get(n) == nil {
				if err := l.audit(v.Ledgers.At(i).Ledger); err != nil {
					return fmt.Errorf("count lost messages of %s: %w", t.Name, err)
				}
			}
		}
	}
	return nil
}
