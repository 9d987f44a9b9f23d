package broker

import (
	"encoding/json"
	"errors"
	"math"
	"time"

	"wayside/edge"
)

// spare is the position up to which entries of the topic may go: those that nobody needs
// and that retention does not keep. As in the reference whole closed ledgers are kept
// or not, the oldest go first, and a ledger's age is that of its last entry.
// When the store is full a topic keeps half of what it has.
func (t *Topic) spare(spans edge.LedgerList, full bool) edge.Position {
	floor := t.floor(spans)
	r := t.policies.Load().Retention
	if !r.keeps() {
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
	kept, now := spans.Start(), t.broker.times.moment()
	for i := range spans.Closed {
		span := &spans.Closed[i]
		old := r.Minutes >= 0 && t.outlived(span, &now, r.Minutes*60_000)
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
func (t *Topic) outlived(s *edge.LedgerInfo, now *moment, ms int64) (old bool) {
	if passed := now.wall - s.LastTime; passed >= 0 && passed <= ms {
		return false
	}
	end := s.End()
	err := t.ledger.Scan(edge.Range{end, end}, func(_ edge.Position, f edge.EntryMetadata) bool {
		old = now.age(&f) > ms
		return false
	})
	return old && err == nil
}

// keeps reports whether anything is kept that is acknowledged.
func (r *Retention) keeps() bool { return r != nil && r.Minutes != 0 && r.MiB != 0 }

// covers reports whether a topic that has been inactive for the given time is still within its
// retention time. As in Pulsar, an inactive-topic policy does not delete it until then.
func (r *Retention) covers(inactive time.Duration) bool {
	return r.keeps() && (r.Minutes < 0 || int64(inactive/time.Minute) < r.Minutes)
}

// retains reports whether the store has to leave what is acknowledged of a topic. When it
// finds no room this gives way.
func (b *Broker) retains(name edge.TopicName) bool {
	return !b.shortage.lasts() && b.catalog.retains(name)
}

// Retained reads from a store's values of which topics a policy keeps what is acknowledged.
// It is for work on a store that no broker has.
func Retained(values edge.KV) (func(edge.TopicName) bool, error) {
	c := &Catalog{policies: map[string]*Policies{}, sizes: map[string]int64{}}
	var bad error
	err := values.ScanValues(keyPolicies, func(key string, value []byte) bool {
		bad = c.load(key, value)
		return bad == nil
	})
	fixed, unread := fixedRetention(values)
	return c.retains, errors.Join(err, bad, unread, json.Unmarshal(fixed, &c.policies))
}

// retains reports whether something acknowledged is kept of a topic.
func (c *Catalog) retains(name edge.TopicName) bool {
	return c.someRules() && c.effective(name).Retention.keeps()
}
