package identity

import (
	"crypto/rand"
	"encoding/binary"
)

// NewIncarnation returns a random incarnation ID. It is even: see edge.Restored.
func NewIncarnation() uint64 {
	var b [8]byte
	rand.Read(b[:])
	return binary.LittleEndian.Uint64(b[:]) &^ 1
}

// RenewIncarnation returns a new incarnation ID of the same lineage. It is odd: see edge.Restored.
func RenewIncarnation(id uint64) uint64 {
	return id>>lineageBits<<lineageBits | NewIncarnation()>>lineageBits | 1
}

// lineageBits is the number of leading bits that RenewIncarnation keeps (see edge.SameLineage).
const lineageBits = 32

// SameLineage reports whether two incarnation IDs are equal or derive from the same one by renewal.
func SameLineage(a, b uint64) bool { return a>>lineageBits == b>>lineageBits }
