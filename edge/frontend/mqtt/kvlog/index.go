package kvlog

import (
	"strings"

	"github.com/google/btree"

	"wayside/edge"
)

// item is the state of a key that has a durable value, a change that is not durable yet, or both.
type item struct {
	key      string
	position edge.Position // locates the durable value; zero if there is none
	change   *write        // the newest change, until it is durable
	size     int32         // bytes of the durable value
	inFlight int32         // number of the key's records that the store has not confirmed
}

// itemBytes is the memory of an item and of its slot in a half-full tree node.
const itemBytes = 66

// KeyBytes estimates the memory that a table needs for a key, in bytes.
func KeyBytes(key string) int64 { return itemBytes + int64(len(key)+15)&^15 }

// isStored reports whether the key has a durable value.
func (it *item) isStored() bool { return it.position != edge.Position{} }

// currentSize returns the size of the value that Get returns, or false if there is none. it may be
// nil.
func (it *item) currentSize() (int, bool) {
	switch {
	case it == nil:
		return 0, false
	case it.change != nil:
		return len(it.change.record.value()), !it.change.record.isTombstone()
	}

	return int(it.size), it.isStored()
}

// index holds the items in key order, and their totals. It is not safe for concurrent use, not even
// by readers.
type index struct {
	tree  *btree.BTreeG[*item]
	probe item // the search key, kept here to avoid an allocation

	keys        int   // number of keys with a current value
	bytes       int64 // size of those keys and values
	liveBytes   int64 // diskBytes of the durable values
	memoryBytes int64 // KeyBytes of all items
}

func newIndex() index {
	const degree = 32
	return index{tree: btree.NewG(degree, func(a, b *item) bool { return a.key < b.key })}
}

// find returns the item of a key, or nil.
func (x *index) find(key string) *item {
	x.probe.key = key
	it, _ := x.tree.Get(&x.probe)
	return it
}

// findOrAdd returns the item of a key. The caller must pass a new item to update.
func (x *index) findOrAdd(key string) *item {
	it := x.find(key)
	if it == nil {
		it = &item{key: strings.Clone(key)} // key may be part of a larger string
		x.tree.ReplaceOrInsert(it)
		x.memoryBytes += KeyBytes(key)
	}

	return it
}

// ascend visits the items whose keys are >= from until visit returns false. visit must not use the
// index.
func (x *index) ascend(from string, visit func(*item) bool) {
	x.probe.key = from
	x.tree.AscendGreaterOrEqual(&x.probe, visit)
}

// update calls modify, which changes it, and adjusts the totals. It removes an item that has no
// state left.
func (x *index) update(it *item, modify func()) {
	x.count(it, -1)
	modify()
	x.count(it, 1)
	if !it.isStored() && it.change == nil && it.inFlight == 0 {
		x.tree.Delete(it)
		x.memoryBytes -= KeyBytes(it.key)
	}
}

// count adds an item to the totals (sign 1) or subtracts it (sign -1).
func (x *index) count(it *item, sign int) {
	if size, ok := it.currentSize(); ok {
		x.keys += sign
		x.bytes += int64(sign * (len(it.key) + size))
	}

	if it.isStored() {
		x.liveBytes += int64(sign) * diskBytes(len(it.key), int(it.size))
	}
}

// setStored records that r, at position p, is the key's newest durable record.
func (it *item) setStored(r record, p edge.Position) {
	if r.isTombstone() {
		p = edge.Position{}
	}

	it.position = p
	it.size = int32(len(r.value()))
}
