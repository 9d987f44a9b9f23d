package boltstore

import (
	"errors"
	"fmt"
	"maps"
	"math"
	"os"
	"path/filepath"
	"slices"

	"wayside/edge"
)

// Each ledger's span records the index of its first message, so lost ledger metadata shows
// as a jump in the indexes between two neighbors. relinkLedgers fills such a hole with the
// ledgers whose chunks it finds in any file or in the journal. A placeholder ledger without
// chunks stands for the rest: readers get it as lost, and the uplink reports it as a gap.

// relinkLedgers repairs the ledger list of every topic that has a hole.
func (rc *recovery) relinkLedgers() (err error) {
	var files []*file
	defer func() {
		for _, f := range files {
			err = errors.Join(err, f.close())
		}
	}()
	repaired := 0
	for _, t := range rc.store.table.topics {
		if t.quarantineErr != nil {
			continue
		}
		closed, err := rc.store.table.closedLedgers(t)
		if err != nil {
			return err
		}
		listed := append(closed, t.meta.open)
		rc.needsAudit = rc.needsAudit || journalIncomplete(t, listed)
		if contiguous(t.meta.trimmedTotals, listed) {
			continue
		}
		if files == nil {
			if files, err = rc.dataFiles(); err != nil {
				return err
			}
		}
		found, err := rc.findLedgers(t, listed, files)
		if err == nil {
			err = rc.replaceLedgers(t, rebuildLedgerList(&t.meta, listed, found), files)
		}
		if err != nil {
			return err
		}
		repaired++
	}
	if repaired > 0 {
		rc.store.addRecoveryNote(fmt.Sprintf("the ledger lists of %d topics were rebuilt", repaired))
	}
	return nil
}

// journalIncomplete reports whether entries of t that belong in the journal are missing there.
func journalIncomplete(t *topic, ledgers []ledgerMeta) bool {
	missing := int64(0)
	for _, p := range ledgers {
		if first := edge.Max(p.info.Start().Next(), t.meta.flushedTo); first.Ledger == p.info.Ledger {
			missing += max(0, p.info.Last-first.Entry+1)
		}
	}
	for _, c := range t.journalRefs {
		missing -= int64(c.count)
	}
	return missing > 0
}

// contiguous reports whether each ledger starts where the one before it ends.
func contiguous(at totals, ledgers []ledgerMeta) bool {
	for _, p := range ledgers {
		if p.totalsBefore() != at {
			return false
		}
		at = p.totalsAfter()
	}
	return true
}

// dataFiles returns handles for plain reads of all bbolt files, including those that are not
// listed as volumes. The caller closes them.
func (rc *recovery) dataFiles() ([]*file, error) {
	list, err := os.ReadDir(rc.store.opts.Path)
	if err != nil {
		return nil, err
	}
	var files []*file
	for _, e := range list {
		n, _, ok := parseFileName(e.Name())
		if listed := rc.store.table.files.get(n); !ok || listed != nil && listed.name() != e.Name() {
			continue
		}
		f := &file{number: n, path: filepath.Join(rc.store.opts.Path, e.Name())}
		if info, err := e.Info(); err == nil {
			f.size.Store(info.Size())
		}
		files = append(files, f)
	}
	return files, nil
}

// foundLedger describes the chunks of an unlisted ledger.
type foundLedger struct {
	file       uint64
	entries    int64 // in the chunks that were found
	last       int64 // ID of the last of these entries
	begin, end int64 // index of the first message found, and the one after the last
	newest     int64 // publish time
}

func (f *foundLedger) add(c *block, _ edge.Range) error {
	if f.entries == 0 {
		f.begin = int64(c.firstIndex)
	}
	f.entries += int64(c.count)
	f.last, f.end, f.newest = c.lastEntry(), int64(c.firstIndex+c.messages), max(f.newest, c.maxPublishTime)
	return nil
}

func wholeLedger(id int64) edge.Range {
	return edge.Range{First: edge.Position{Ledger: id}, Last: edge.Position{Ledger: id, Entry: math.MaxInt32}}
}

// findLedgers searches files and the journal for ledgers of t that are neither listed nor trimmed.
func (rc *recovery) findLedgers(t *topic, listed []ledgerMeta, files []*file) (map[int64]*foundLedger, error) {
	found := map[int64]*foundLedger{}
	unlisted := func(id int64) bool {
		return id > t.meta.lastTrimmed.Ledger && !slices.ContainsFunc(listed, func(p ledgerMeta) bool { return p.info.Ledger == id })
	}
	for _, f := range files {
		err := f.pread(rc.store.table.retrier, func(tree *treeFile, w *tolerantReader) error {
			b, err := tree.find(bucketTopics, numberKey(t.number), bucketBlocks)
			if err != nil || belongsToOther(tree, t) {
				return err
			}
			for c := b.seek(nil); c.valid(); c.next() {
				n, ok := parseNumberKey(c.key())
				_, err := c.bucket()
				id, l := int64(n), &foundLedger{file: f.number}
				if !ok || err != nil || !unlisted(id) {
					continue
				}
				err = f.viewVolume(tree, w, t.number, id, func(src blockIter) error {
					return eachBlock(src, wholeLedger(id), l.add)
				})
				if err != nil && !errors.Is(err, edge.ErrCorrupt) {
					return err
				}
				// After an interrupted move, two files have chunks of the same ledger.
				if other := found[id]; l.entries > 0 && (other == nil || other.entries <= l.entries) {
					found[id] = l
				}
			}
			return nil
		})
		if errors.Is(err, errTransientRead) {
			return nil, err
		}
		// The handle caches the file's root, which the next commit may replace.
		if err := f.close(); err != nil {
			return nil, err
		}
	}
	for i, c := range t.journalRefs {
		if !unlisted(c.ledger) {
			continue
		}
		if found[c.ledger] == nil {
			found[c.ledger] = &foundLedger{file: noFile}
		}
		err := rc.store.table.viewJournal(t.journalRefs[i:i+1], c.ledger, func(src blockIter) error {
			return eachBlock(src, wholeLedger(c.ledger), found[c.ledger].add)
		})
		if err != nil {
			return nil, err
		}
	}
	return found, nil
}

// belongsToOther reports whether a file used t's number for a topic that was deleted since.
func belongsToOther(tree *treeFile, t *topic) bool {
	_, meta, err := decodeTopicMeta(getValue(tree.rootBucket().Bucket(bucketTopicMeta), numberKey(t.number)))
	return err == nil && !sameLineage(meta.incarnation, t.meta.incarnation)
}

// rebuildLedgerList returns a contiguous list of the listed ledgers, the found ones that fit between
// them, and placeholders. Message indexes stay as they are. Entry and byte sums are
// recomputed, because those of a hole may be estimates.
func rebuildLedgerList(meta *topicMeta, listed []ledgerMeta, found map[int64]*foundLedger) (list []ledgerMeta) {
	at, previous := meta.trimmedTotals, meta.lastTrimmed.Ledger
	add := func(p ledgerMeta) {
		p.info.EntriesBefore, p.info.BytesBefore = at.entries, at.bytes
		p.info.Messages += p.info.MessagesBefore - at.messages
		p.info.MessagesBefore = at.messages
		list, at, previous = append(list, p), p.totalsAfter(), p.info.Ledger
	}
	ids := slices.Sorted(maps.Keys(found))
	for _, next := range listed {
		end := next.totalsBefore()
		// filler is a ledger that reaches from at to the message index upTo.
		filler := func(id, last, upTo int64, w location) ledgerMeta {
			share := float64(upTo-at.messages) / float64(end.messages-at.messages)
			return ledgerMeta{edge.LedgerInfo{
				Ledger: id, Last: last, MessagesBefore: at.messages, Messages: upTo - at.messages,
				Bytes: int64(share * float64(max(end.bytes-at.bytes, 0))), Created: next.info.Created, LastTime: w.maxPublishTime,
			}, w}
		}
		// lose accounts for the messages from at to the index upTo, where the ledger following starts.
		lose := func(upTo, following int64) {
			messages := upTo - at.messages
			if messages <= 0 {
				return
			}
			entries := min(max(end.entries-at.entries, 1), messages)
			// The placeholder takes the highest free ID, so that no cursor is past it by accident.
			if id := following - 1; id > previous {
				add(filler(id, entries-1, upTo, location{noFile, next.info.Created}))
			} else if n := len(list); n > 0 {
				list[n-1].info.Last += entries
				list[n-1].info.Messages += messages
				at = list[n-1].totalsAfter()
			}
		}
		for _, id := range ids {
			if f := found[id]; previous < id && id < next.info.Ledger && f.entries > 0 && at.messages <= f.begin && f.end <= end.messages {
				if f.entries == f.last+1 { // no read of this ledger would notice the loss before it
					lose(f.begin, id)
				}
				add(filler(id, f.last, f.end, location{f.file, f.newest}))
			}
		}
		lose(end.messages, next.info.Ledger)
		add(next)
	}
	return list
}

// replaceLedgers replaces the ledger list of t. The last place is the open ledger.
func (rc *recovery) replaceLedgers(t *topic, list []ledgerMeta, files []*file) error {
	rc.store.allocator.tryReserve(int64(len(list)) * pageSize)
	return rc.store.committer.update(func(g *commitBatch) error {
		w, err := g.loadDelta(t)
		if err != nil {
			return err
		}
		b, err := g.bucket(t)
		if err != nil {
			return err
		}
		w.meta.open = list[len(list)-1]
		w.setClosed(list[:len(list)-1])
		for _, p := range w.closed {
			if err := putLedger(b, t.number, &p); err != nil {
				return err
			}
		}
		g.volumes = map[uint64]*volumeMeta{}
		for _, f := range files {
			if f.number != rc.store.main.number && slices.ContainsFunc(list, func(p ledgerMeta) bool { return p.file == f.number }) {
				g.volumes[f.number] = &volumeMeta{number: f.number, name: f.name(), ledgers: unknownLedgers}
				if rc.store.table.files.get(f.number) == nil {
					rc.store.table.files.put(newFile(f.number, f.path, f.size.Load()), false)
				}
			}
		}
		return nil
	})
}

// recountVolumes recomputes the ledger counts of all volumes after damage. A count that is
// too high would keep a volume forever.
func (rc *recovery) recountVolumes() error {
	counted, needed := map[uint64]*volumeMeta{}, len(rc.store.recoveryNotes) > 0
	for n, v := range rc.store.volumes {
		counted[n] = &volumeMeta{number: n, name: v.name}
		needed = needed || v.ledgers > unknownLedgers/2
	}
	if !needed || len(counted) == 0 {
		return nil
	}
	rc.countLedgers(counted)
	for n, v := range counted {
		if v.ledgers == 0 && rc.store.loss.uncounted && v.name == fileName(n) && rc.store.table.files.get(n) != nil {
			// The file may hold entries of a topic whose record is lost.
			if _, err := rc.setAside(n); err != nil {
				return err
			}
		}
	}
	return rc.store.committer.update(func(g *commitBatch) error {
		g.changed, g.volumes = true, counted
		return nil
	})
}
