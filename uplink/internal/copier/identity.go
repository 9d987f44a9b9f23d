package copier

import (
	"encoding/binary"

	"wayside/edge"
)

// A message's ID consists of its queue's lineage, a run and its index in the queue. A backup can have messages that are
// not copied yet. The original and the restored store then copy them in the same order, so they give them the same
// indexes. The run in the ID is that of the source's entry, so the whole ID is the same.
//
// The order is not certain for a reread, or in a repaired queue. There, an index can have belonged to another message
// of that run, so the ID has the run of the copy.

// runBytes is the size of the annotation that keepRun sets.
const runBytes = 8

// keepRun makes RunOfID return the run of the original, whose metadata the copy still has. The queue will replace that
// run by current.
func keepRun(meta *edge.EntryMetadata, current uint64) {
	if meta.Run != current {
		meta.Annotation = binary.LittleEndian.AppendUint64(nil, meta.Run)
	}
}

// RunOfID returns the run in the IDs of the messages in an entry of a queue.
func RunOfID(meta *edge.EntryMetadata) uint64 {
	if len(meta.Annotation) == runBytes {
		return binary.LittleEndian.Uint64(meta.Annotation)
	}

	return meta.Run
}
