package clock

import (
	"encoding/binary"
	"strconv"

	"wayside/edge/varint"
)

// Input identifies the result of a rule by the reading that has caused it. For a window, that is its first one. A
// reading causes at most one result of a rule, so every copy of a store gives a result the same Input, wherever it
// stores it. A rule stores the Input after the Origin.
type Input struct {
	Source uint64 // combines the reading's run and its topic's lineage with each worker that it has passed
	Index  uint64 // of the reading in its topic
	// Restored means that a restored store has closed the window without new input. If the original has closed it too,
	// its result covers at least the same readings.
	Restored bool
	// Recomputed means that the reading is from before a restore, so the original may have this result too. It is not
	// set for a window, and is no part of the ID.
	Recomputed bool
}

// The stored flags of an Input.
const (
	flagRestored = 1 << iota
	flagRecomputed
)

// Append appends the stored form of in: Source as 8 bytes, little-endian, and Index and the flags as varints.
func (in Input) Append(b []byte) []byte {
	var flags int64
	if in.Restored {
		flags |= flagRestored
	}

	if in.Recomputed {
		flags |= flagRecomputed
	}

	b = binary.LittleEndian.AppendUint64(b, in.Source)

	return binary.AppendVarint(binary.AppendUvarint(b, in.Index), flags)
}

// ParseInput returns the Input that follows the stored form of an Origin in b. It returns false if there is none.
func ParseInput(b []byte) (Input, bool) {
	o, ok := ParseOrigin(b)
	if !ok {
		return Input{}, false
	}

	var buffer [32]byte
	d := varint.Decoder{Rest: b[min(len(o.Append(buffer[:0])), len(b)):]}
	in := Input{Source: d.Fixed64(), Index: d.Uint()}
	flags := d.Int()
	in.Restored = flags&flagRestored != 0
	in.Recomputed = flags&flagRecomputed != 0

	return in, !d.Failed()
}

// String returns the value of the property wayside.input: SOURCE:INDEX, followed by ":restored" if that applies.
func (in Input) String() string {
	text := strconv.FormatUint(in.Source, 36) + ":" + strconv.FormatUint(in.Index, 10)
	if in.Restored {
		text += ":restored"
	}

	return text
}
