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
		if t.bad != nil {
			continue
		}
		closed, err := rc.store.table.closedPlacesOf(t)
		if err != nil {
			return err
		}
		listed := append(closed, t.rec.open)
		rc.suspect = rc.suspect || journalIncomplete(t, listed)
		if contiguous(t.rec.first, listed) {
			continue
		}
		if files == nil {
			if files, err = rc.dataFiles(); err != nil {
				return err
			}
		}
		found, err := rc.findLedgers(t, listed, files)
		if err == nil {
			err = rc.putPlaces(t, fillHoles(&t.rec, listed, found), files)
		}
		if err != nil {
			return err
		}
		repaired++
	}
	if repaired > 0 {
		rc.store.remark(fmt.Sprintf("the ledger lists of %d topics were rebuilt", repaired))
	}
	return nil
}

// journalIncomplete reports whether entries of t that belong in the journal are missing there.
func journalIncomplete(t *topic, places []place) bool {
	missing := int64(0)
	for _, p := range places {
		if first := edge.Max(p.span.Start().Next(), t.rec.filed); first.Ledger == p.span.Ledger {
			missing += max(0, p.span.Last-first.Entry+1)
		}
	}
	for _, c := range t.loose {
		missing -= int64(c.count)
	}
	return missing > 0
}

// contiguous reports whether each ledger starts where the one before it ends.
func contiguous(at sums, places []place) bool {
	for _, p := range places {
		if p.before() != at {
			return false
		}
		at = p.behind()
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
		if listed := rc.store.table.shelf.get(n); !ok || listed != nil && listed.name() != e.Name() {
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

func (f *foundLedger) add(c *chunk, _ edge.Range) error {
	if f.entries == 0 {
		f.begin = int64(c.index)
	}
	f.entries += int64(c.count)
	f.last, f.end, f.newest = c.last(), int64(c.index+c.messages), max(f.newest, c.newest)
	return nil
}

func wholeLedger(id int64) edge.Range {
	return edge.Range{First: edge.Position{Ledger: id}, Last: edge.Position{Ledger: id, Entry: math.MaxInt32}}
}

// findLedgers searches files and the journal for ledgers of t that are neither listed nor trimmed.
func (rc *recovery) findLedgers(t *topic, listed []place, files []*file) (map[int64]*foundLedger, error) {
	found := map[int64]*foundLedger{}
	unlisted := func(id int64) bool {
		return id > t.rec.floor.Ledger && !slices.ContainsFunc(listed, func(p place) bool { return p.span.Ledger == id })
	}
	for _, f := range files {
		err := f.plain(rc.store.table.medium, func(tree *treeFile, w *witness) error {
			b, err := tree.find(bucketTopics, number(t.key), bucketBlocks)
			if err != nil || belongsToOther(tree, t) {
				return err
			}
			for c := b.seek(nil); c.valid(); c.next() {
				n, ok := keyNumber(c.key())
				_, err := c.bucket()
				id, l := int64(n), &foundLedger{file: f.number}
				if !ok || err != nil || !unlisted(id) {
					continue
				}
				err = f.viewVolume(tree, w, t.key, id, func(src chunkSource) error {
					return eachChunk(src, wholeLedger(id), l.add)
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
		if errors.Is(err, errUnread) {
			return nil, err
		}
		// The handle caches the file's root, which the next commit may replace.
		if err := f.close(); err != nil {
			return nil, err
		}
	}
	for i, c := range t.loose {
		if !unlisted(c.ledger) {
			continue
		}
		if found[c.ledger] == nil {
			found[c.ledger] = &foundLedger{file: noFile}
		}
		err := rc.store.table.viewLoose(t.loose[i:i+1], c.ledger, func(src chunkSource) error {
			return eachChunk(src, wholeLedger(c.ledger), found[c.ledger].add)
		})
		if err != nil {
			return nil, err
		}
	}
	return found, nil
}

// belongsToOther reports whether a file used t's number for a topic that was deleted since.
func belongsToOther(tree *treeFile, t *topic) bool {
	_, rec, err := decodeRecord(getValue(tree.rootBucket().Bucket(bucketRecords), number(t.key)))
	return err == nil && !sameFamily(rec.birth, t.rec.birth)
}

// fillHoles returns a contiguous list of the listed ledgers, the found ones that fit between
// them, and placeholders. Message indexes stay as they are. Entry and byte sums are
// recomputed, because those of a hole may be estimates.
func fillHoles(rec *record, listed []place, found map[int64]*foundLedger) (list []place) {
	at, previous := rec.first, rec.floor.Ledger
	add := func(p place) {
		p.span.EntriesBefore, p.span.BytesBefore = at.entries, at.bytes
		p.span.Messages += p.span.MessagesBefore - at.messages
		p.span.MessagesBefore = at.messages
		list, at, previous = append(list, p), p.behind(), p.span.Ledger
	}
	ids := slices.Sorted(maps.Keys(found))
	for _, next := range listed {
		end := next.before()
		// filler is a ledger that reaches from at to the message index upTo.
		filler := func(id, last, upTo int64, w where) place {
			share := float64(upTo-at.messages) / float64(end.messages-at.messages)
			return place{edge.LedgerInfo{
				Ledger: id, Last: last, MessagesBefore: at.messages, Messages: upTo - at.messages,
				Bytes: int64(share * float64(max(end.bytes-at.bytes, 0))), Created: next.span.Created, LastTime: w.newest,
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
				add(filler(id, entries-1, upTo, where{noFile, next.span.Created}))
			} else if n := len(list); n > 0 {
				list[n-1].span.Last += entries
				list[n-1].span.Messages += messages
				at = list[n-1].behind()
			}
		}
		for _, id := range ids {
			if f := found[id]; previous < id && id < next.span.Ledger && f.entries > 0 && at.messages <= f.begin && f.end <= end.messages {
				if f.entries == f.last+1 { // no read of this ledger would notice the loss before it
					lose(f.begin, id)
				}
				add(filler(id, f.last, f.end, where{f.file, f.newest}))
			}
		}
		lose(end.messages, next.span.Ledger)
		add(next)
	}
	return list
}

// putPlaces replaces the ledger list of t. The last place is the open ledger.
func (rc *recovery) putPlaces(t *topic, list []place, files []*file) error {
	rc.store.allocator.makeTail(int64(len(list)) * pageSize)
	return rc.store.committer.change(func(g *group) error {
		w, err := g.touchAny(t)
		if err != nil {
			return err
		}
		b, err := g.bucket(t)
		if err != nil {
			return err
		}
		w.rec.open = list[len(list)-1]
		w.setClosed(list[:len(list)-1])
		for _, p := range w.closed {
			if err := putPlace(b, t.key, &p); err != nil {
				return err
			}
		}
		g.left = map[uint64]*volume{}
		for _, f := range files {
			if f.number != rc.store.main.number && slices.ContainsFunc(list, func(p place) bool { return p.file == f.number }) {
				g.left[f.number] = &volume{number: f.number, name: f.name(), ledgers: unknownLedgers}
				if rc.store.table.shelf.get(f.number) == nil {
					rc.store.table.shelf.put(newFile(f.number, f.path, f.size.Load()), false)
				}
			}
		}
		return nil
	})
}

// recountVolumes recomputes the ledger counts of all volumes after damage. A count that is
// too high would keep a volume forever.
func (rc *recovery) recountVolumes() error {
	counted, needed := map[uint64]*volume{}, len(rc.store.remarks) > 0
	for n, v := range rc.store.volumes {
		counted[n] = &volume{number: n, name: v.name}
		needed = needed || v.ledgers > unknownLedgers/2
	}
	if !needed || len(counted) == 0 {
		return nil
	}
	rc.countLedgers(counted)
	for n, v := range counted {
		if v.ledgers == 0 && rc.store.loss.uncounted && v.name == fileName(n) && rc.store.table.shelf.get(n) != nil {
			// The file may hold entries of a topic whose record is lost.
			if _, err := rc.setAside(n); err != nil {
				return err
			}
		}
	}
	return rc.store.committer.change(func(g *group) error {
		g.changed, g.left = true, counted
		return nil
	})
}
