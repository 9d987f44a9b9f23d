package topic

import (
	"math"
	"sync/atomic"

	"wayside/edge"
	"wayside/edge/clock"
)

// Retention decides how long a topic keeps its entries. The TTL and the backlog quotas bound what is
// unacknowledged; the retention policy and trimming bound what is acknowledged.
type Retention struct {
	topic *Topic
	// quotaBlocked reports whether a backlog quota rejected producers at the last maintenance.
	quotaBlocked atomic.Bool
}

// spare is the position up to which entries of the topic may go: those that nobody needs
// and that retention does not keep. As in the reference whole closed ledgers are kept
// or not, the oldest go first, and a ledger's age is that of its last entry.
// When the store is full a topic keeps half of what it has.
func (re *Retention) spare(spans edge.LedgerList, full bool) edge.Position {
	floor := re.floor(spans)
	r := re.topic.policies.Load().Retention
	if !r.Enabled() {
		return floor
	}
	_, _, left := spans.Totals()
	most := int64(math.MaxInt64)
	if r.MiB >= 0 {
		most = r.MiB << 20
	}
	if full {
		most = min(most, left/2)
	}
	kept, now := spans.Start(), re.topic.env.Clock.Snapshot()
	for i := range spans.Closed {
		span := &spans.Closed[i]
		old := r.Minutes >= 0 && re.outlived(span, &now, r.Minutes*60_000)
		if !old && left-span.Bytes < most {
			break
		}
		left -= span.Bytes
		kept = span.End()
	}
	return edge.Min(floor, kept)
}

// outlived reports whether the last entry of a ledger is older than so many ms. It reads,
// unless the clock says plainly that it is not.
func (re *Retention) outlived(s *edge.LedgerInfo, now *clock.Snapshot, ms int64) (old bool) {
	if passed := now.Wall - s.LastTime; passed >= 0 && passed <= ms {
		return false
	}
	end := s.End()
	err := re.topic.ledger.Scan(edge.Range{end, end}, func(_ edge.Position, f edge.EntryMetadata) bool {
		old = now.Age(&f) > ms
		return false
	})
	return old && err == nil
}
