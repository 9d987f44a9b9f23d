package volume

import (
	"cmp"
	"maps"
	"slices"
	"sync"

	"wayside/boltstore/internal/boltfile"
	"wayside/boltstore/internal/format"
	"wayside/boltstore/internal/vfs"
)

// A corrupt page cuts off the pages below it, although their blocks are intact. When a read of a
// volume encounters such a page, it scans the unreachable pages of the file for these orphans. A
// block does not store its ledger or first entry, but its checksum covers both. An orphan is
// attributed to a ledger only if the checksum confirms a position that is known from elsewhere: its
// key, the start of the ledger, or the boundary of a neighboring block.

// maxOrphans bounds the index of one corrupt file to about 1 MiB. Further blocks count as lost.
const maxOrphans = 16 << 10

// orphan is a block that is unreachable from the root of its file.
type orphan struct {
	page            uint64 // the page that holds the block's key if keyed, or else the block itself
	first           int64  // ID of the first entry; -1 if neither keyed nor attributed
	index, messages uint64
	count           int32
	position        uint32 // PositionCRC of its ledger and first entry
	keyed           bool   // page holds its key
}

// orphanIndex caches the orphans of a read-only file. It is safe for concurrent use.
type orphanIndex struct {
	mu      sync.Mutex
	scanned bool
	all     []orphan           // sorted by index
	ledgers map[int64][]orphan // sorted by first entry
}

// forLedger returns the orphans of a ledger. reachable iterates over its other blocks. The first call
// scans the whole file. Nothing is cached if tr reports a transient read error.
func (x *orphanIndex) forLedger(bf *boltfile.File, id int64, reachable *preadIter, tr *vfs.TolerantReader) []orphan {
	x.mu.Lock()
	defer x.mu.Unlock()
	if !x.scanned {
		all := scanOrphans(bf, tr)
		if tr.Err() != nil {
			return nil
		}
		x.scanned, x.all, x.ledgers = true, all, map[int64][]orphan{}
	}
	list, ok := x.ledgers[id]
	if !ok {
		if list = attributeOrphans(x.all, id, reachable); tr.Err() == nil {
			x.ledgers[id] = list
		}
	}
	return list
}

// attributeOrphans selects the orphans that belong to a ledger and do not duplicate a reachable block.
func attributeOrphans(all []orphan, id int64, reachable *preadIter) []orphan {
	entryAt := map[uint64]int64{} // entry IDs at block boundaries, by message index
	known, found := map[int64]bool{}, map[int64]orphan{}
	record := func(first, count int64, index, messages uint64) {
		known[first], entryAt[index], entryAt[index+messages] = true, first, first+count
	}
	for reachable.SeekEntry(0); reachable.cur.Valid(); reachable.Next() {
		first, value, _ := reachable.Current()
		if blk, err := format.OpenBlock(id, first, value); err == nil {
			record(first, int64(blk.Count), blk.FirstIndex, blk.Messages)
		}
	}
	try := func(o orphan, first int64) {
		if first >= 0 && format.PositionCRC(id, first, nil) == o.position && !known[first] {
			o.first = first
			found[first] = o
			record(first, int64(o.count), o.index, o.messages)
		}
	}
	for _, o := range all {
		if o.keyed {
			try(o, o.first)
		} else {
			try(o, entryAt[o.index]) // 0, the start of the ledger, if no block ends here
		}
	}
	for _, o := range slices.Backward(all) {
		if end, ok := entryAt[o.index+o.messages]; ok && !o.keyed {
			try(o, end-int64(o.count))
		}
	}
	return slices.SortedFunc(maps.Values(found), func(a, b orphan) int { return cmp.Compare(a.first, b.first) })
}

// scanOrphans returns the blocks in the unreachable pages of a file, free pages included.
func scanOrphans(bf *boltfile.File, tr *vfs.TolerantReader) (all []orphan) {
	seen := map[orphan]bool{} // free pages hold many copies of a leaf
	for id := range bf.UnreachableLeaves() {
		if tr.Err() != nil {
			break
		}
		src := preadIter{cur: bf.BucketAt(id).Seek(nil)}
		for ; src.cur.Valid() && len(all) < maxOrphans; src.Next() {
			o := orphan{first: -1, keyed: src.cur.IsBucket()}
			var value format.BlockValue = preadValue{src.cur}
			if o.keyed {
				o.first, value, _ = src.Current()
			}
			if (o.keyed || src.cur.At(format.KeyValue)) && o.readHeader(value) && !seen[o] {
				seen[o] = true
				o.page = id
				all = append(all, o)
			}
		}
	}
	slices.SortStableFunc(all, func(a, b orphan) int { return cmp.Compare(a.index, b.index) })
	return all
}

// readHeader fills in o from a value, and reports whether the value looks like a block.
func (o *orphan) readHeader(value format.BlockValue) bool {
	blk, position, ok := format.PeekBlock(value)
	o.count, o.index, o.messages, o.position = int32(blk.Count), blk.FirstIndex, blk.Messages, position
	return ok
}

// volumeIter iterates over a ledger in a read-only file. From the first corrupt page on, it merges
// the ledger's orphans with the reachable blocks. It ignores what earlier reads have found, so that
// an entry is not readable in one run and lost in the next.
type volumeIter struct {
	file    *boltfile.File
	tree    preadIter
	load    func() []orphan // nil once it has been called
	orphans []orphan
	i       int // the next orphan
}

// ViewVolume runs fn on the blocks of a ledger in a read-only file.
func (f *File) ViewVolume(bf *boltfile.File, tr *vfs.TolerantReader, topic uint64, id int64, fn func(src BlockIter) error) error {
	ledger, err := bf.Find(format.BlocksPath(topic, id)...)
	v := &volumeIter{file: bf, tree: preadIter{ledger: ledger}}
	v.load = func() []orphan { return f.orphans.forLedger(bf, id, &preadIter{ledger: ledger}, tr) }
	if v.loadIfCorrupt(); err != nil && len(v.orphans) == 0 {
		return err
	}
	return fn(v)
}

// loadIfCorrupt loads the orphans once a page has been unreadable. Iteration then continues at the
// first orphan, even if it precedes blocks that were already returned: the current key may be
// corrupt, so it cannot tell which orphans to skip.
func (v *volumeIter) loadIfCorrupt() {
	if v.load != nil && v.file.SkippedPages() {
		v.orphans, v.load = v.load(), nil
	}
}

// after returns the index of the first orphan that starts after an entry.
func (v *volumeIter) after(entry int64) int {
	i, _ := slices.BinarySearchFunc(v.orphans, entry+1, func(o orphan, e int64) int { return cmp.Compare(o.first, e) })
	return i
}

// key returns the key of the current reachable block.
func (v *volumeIter) key() (first int64, ok bool) {
	if !v.tree.cur.Valid() {
		return 0, false
	}
	n, _ := format.ParseNumberKey(v.tree.cur.Key())
	return int64(n), true
}

func (v *volumeIter) atOrphan() bool {
	first, ok := v.key()
	return v.i < len(v.orphans) && (!ok || v.orphans[v.i].first < first)
}

func (v *volumeIter) SeekEntry(entry int64) {
	v.tree.SeekEntry(entry)
	v.loadIfCorrupt()
	if v.i = v.after(entry); v.i > 0 && entry < v.orphans[v.i-1].first+int64(v.orphans[v.i-1].count) {
		v.i--
		if first, ok := v.key(); ok && first < v.orphans[v.i].first {
			v.tree.Next()
		}
	}
}

func (v *volumeIter) Trusted() bool { return false }

func (v *volumeIter) Next() {
	if v.atOrphan() {
		v.i++
		return
	}
	v.tree.Next()
	v.loadIfCorrupt()
}

func (v *volumeIter) Current() (int64, format.BlockValue, bool) {
	if !v.atOrphan() {
		return v.tree.Current()
	}
	o, bf := v.orphans[v.i], v.file
	if o.keyed {
		leaf := preadIter{cur: bf.BucketAt(o.page).Seek(format.NumberKey(uint64(o.first)))}
		if _, value, ok := leaf.Current(); ok {
			return o.first, value, true
		}
	} else if c := bf.BucketAt(o.page).Seek(format.KeyValue); c.Valid() {
		return o.first, preadValue{c}, true
	}
	return o.first, format.BytesValue(nil), true
}
