package record

import (
	"wayside/edge"
	"wayside/wire"
)

// FindTimestamp returns the offset and the timestamp of the first record of e whose timestamp is at
// least target, in Unix milliseconds. If there is none, it returns those of the first record. For an
// entry that AppendBatch cannot convert, it returns the first offset and the publish time.
func FindTimestamp(e *edge.Entry, batches *wire.BatchReader, limit int, target int64) (offset, timestamp int64) {
	offset = int64(e.Index)
	timestamp = max(e.Meta.PublishTime, -1)
	var m wire.Message
	if parseEntry(&m, e) != nil {
		return offset, timestamp
	}

	it, err := batches.Iterate(&m, max(limit, len(e.Data)))
	for err == nil && it.Next() {
		s := &it.Message
		switch t, _ := timestampOf(s, m.PublishTime); {
		case s.CompactedOut:
		case t >= target:
			return offset + int64(s.Index), t
		case s.Index == 0:
			timestamp = t
		}
	}

	return offset, timestamp
}
