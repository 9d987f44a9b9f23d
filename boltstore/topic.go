package boltstore

import (
	"fmt"

	"wayside/edge"
)

// topic is what the store keeps in memory of every topic, open or not.
type topic struct {
	number uint64 // names its bucket; a topic created anew has another
	name   edge.TopicName

	// The committer alone writes these, under Store.mu; others read under it.
	meta topicMeta
	// journalRefs are its chunks in the journal, in order. The committer's, readers have views.
	journalRefs []journalRef

	quarantineErr error  // the committer's: why the topic takes no changes
	headerSegment uint64 // the committer's: the segment that tells its name, 0 for none
}

// incarnationID is the birth id's text.
func (r *topicMeta) incarnationID() string { return fmt.Sprintf("%016x", r.incarnation) }

func (t *topic) summary() edge.TopicSummary {
	r := &t.meta
	entries, bytes := r.stored()
	return edge.TopicSummary{
		Name:          t.name,
		IncarnationID: r.incarnationID(),
		End:           r.end(),
		Entries:       entries,
		Bytes:         bytes,
		BacklogBytes:  r.backlogBytes,
		NextIndex:     uint64(r.open.totalsAfter().messages),
		Subscriptions: r.cursors,
		LastAppend:    r.lastAppend,
	}
}

// end is the last entry's position, or the one before the first to come.
func (r *topicMeta) end() edge.Position {
	if r.open.info.Entries() > 0 || r.closedLedgers == 0 {
		return r.open.info.End()
	}
	return r.lastClosed
}
