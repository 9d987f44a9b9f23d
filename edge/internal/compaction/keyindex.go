package compaction

import "hash/maphash"

// Size of the key index. MaxKeysPerRound bounds the keys of one round, so the index takes
// indexBytes regardless of the number and length of the topic's keys.
const (
	MaxKeysPerRound = 28_000
	indexSlots      = 1 << 15
	indexBytes      = indexSlots * 24
)

// keyIndex is a fixed-size hash table from a key to the ID of its newest message. It identifies
// keys by a 128-bit hash with random seeds, so collisions are negligible and cannot be crafted.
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

// hasRoom reports whether that many more keys fit.
func (t *keyIndex) hasRoom(more int) bool { return t.n+more <= MaxKeysPerRound }

func (t *keyIndex) clear() {
	clear(t.slots)
	t.n = 0
}

// slot returns the slot of a key, or the free slot for it, and the key's hash.
func (t *keyIndex) slot(key []byte) (*indexSlot, [2]uint64) {
	hash := [2]uint64{maphash.Bytes(t.seeds[0], key), maphash.Bytes(t.seeds[1], key)}
	for i := hash[0] % indexSlots; ; i = (i + 1) % indexSlots {
		if s := &t.slots[i]; s.newest == 0 || s.hash == hash {
			return s, hash
		}
	}
}

// put sets the newest message of a key. newest must not be 0, and the index must have room.
func (t *keyIndex) put(key []byte, newest uint64) {
	s, hash := t.slot(key)
	if s.newest == 0 {
		t.n++
	}
	*s = indexSlot{hash, newest}
}

// get returns the newest message of a key, or 0.
func (t *keyIndex) get(key []byte) uint64 {
	s, _ := t.slot(key)
	return s.newest
}
