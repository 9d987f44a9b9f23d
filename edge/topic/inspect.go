package topic

import "wayside/edge"

// LastID tells the topic's last entry, as Consumer.LastID does. On an empty topic Last is
// the position before the first entry to come, and MarkDelete is never set.
func (t *Topic) LastID() edge.LastID {
	last, ok := t.tail.lastStored()
	if !ok {
		return edge.LastID{Last: t.ledger.Ledgers().End()}
	}
	return edge.LastID{Last: last.Position, Messages: last.Messages, Batch: last.Batch}
}
