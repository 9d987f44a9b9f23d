package compaction

import "hash/maphash"

// MaxKeysPerRound bounds the keys that a round of compaction looks at: the table takes
// indexBytes then, whatever the number of keys and their length.
const (
	MaxKeysPerRound = 28_000
	indexSlots      = 1 << 15
	indexBytes      = indexSlots * 24
)

// keyIndex holds the newest message of each key, of so many as it has room for. Keys are
// told apart by 128 bits of hash with seeds of this run: two that meet are nothing to
// wait for, and nobody can make them.
type keyIndex struct {
	seeds [2]maphash.Seed
	slots []indexSlot
	n     int
}

type indexSlot struct {
	hash   [2]uint64
	newest uint64 // 0 in a free slot
}

func newKeyIndex() *keyIndex {
	return &keyIndex{
		seeds: [2]maphash.Seed{maphash.MakeSeed(), maphash.MakeSeed()},
		slots: make([]indexSlot, indexSlots),
	}
}

// hasRoom reports whether so many more keys surely find room.
func (t *keyIndex) hasRoom(more int) bool { return t.n+more <= MaxKeysPerRound }

func (t *keyIndex) clear() {
	clear(t.slots)
	t.n = 0
}

// slot is the one of a key, or the free one where it belongs.
func (t *keyIndex) slot(key []byte) (*indexSlot, [2]uint64) {
	hash := [2]uint64{maphash.Bytes(t.seeds[0], key), maphash.Bytes(t.seeds[1], key)}
	for i := hash[0] % indexSlots; ; i = (i + 1) % indexSlots {
		if s := &t.slots[i]; s.newest == 0 || s.hash == hash {
			return s, hash
		}
	}
}

// put notes the newest message of a key, which is not 0. There must be room.
func (t *keyIndex) put(key []byte, newest uint64) {
	s, hash := t.slot(key)
	if s.newest == 0 {
		t.n++
	}
	*s = indexSlot{hash, newest}
}

// get is the newest message of a key, 0 if there is none.
func (t *keyIndex) get(key []byte) uint64 {
	s, _ := t.slot(key)
	return s.newest
}
