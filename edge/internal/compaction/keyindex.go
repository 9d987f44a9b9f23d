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
func (ix *keyIndex) hasRoom(more int) bool { return ix.n+more <= MaxKeysPerRound }

func (ix *keyIndex) clear() {
	clear(ix.slots)
	ix.n = 0
}

// slot returns the slot of a key, or the free slot for it, and the key's hash.
func (ix *keyIndex) slot(key []byte) (*indexSlot, [2]uint64) {
	hash := [2]uint64{maphash.Bytes(ix.seeds[0], key), maphash.Bytes(ix.seeds[1], key)}
	for i := hash[0] % indexSlots; ; i = (i + 1) % indexSlots {
		if s := &ix.slots[i]; s.newest == 0 || s.hash == hash {
			return s, hash
		}
	}
}

// put sets the newest message of a key. newest must not be 0, and the index must have room.
func (ix *keyIndex) put(key []byte, newest uint64) {
	s, hash := ix.slot(key)
	if s.newest == 0 {
		ix.n++
	}

	*s = indexSlot{hash, newest}
}

// get returns the newest message of a key, or 0.
func (ix *keyIndex) get(key []byte) uint64 {
	s, _ := ix.slot(key)
	return s.newest
}
