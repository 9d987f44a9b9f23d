package topic

import (
	"fmt"
	"slices"
	"strconv"
	"strings"

	"wayside/edge"
	"wayside/edge/internal/dispatch"
	"wayside/edge/memory"
)

// How a consumer with ReadCompacted reads a topic that is compacted: up to the horizon
// the compacted form, behind it the topic itself. What is compacted away counts as
// acknowledged once the reading has passed it.
//
// A deliberate difference: on 4.0.7 that counts only for a cumulative acknowledgement.
// One by one they leave a backlog that never goes, and are delivered again, all of them,
// by the next redelivery (watched). And its readers find what only the compacted form
// still holds with their very first read alone; here it is read anew as all else.

// bring reads what is planned from where it stands.
func (s *Subscription) bring(p *plannedRead) (b edge.ReadResult, err error) {
	if p.form == nil {
		return s.topic.ledger.Read(p.Ranges, p.MaxEntries, p.MaxBytes())
	}
	b.Entries, b.Passed, err = p.form.read(p.Ranges[0].First, &s.place, p.MaxEntries, dispatch.MaxReadBytes)
	return b, err
}

// assignCompactedLocked hands out a batch from a compacted form.
func (s *Subscription) assignCompactedLocked(v *dispatch.Bounds, p *plannedRead, b *edge.ReadResult, g *memory.Lease) bool {
	d, ok := s.dispatcher.(*dispatch.SingleActive)
	if !ok {
		return true
	}
	defer s.changedLocked(nil)
	for i := range b.Entries {
		e := &b.Entries[i]
		s.passLocked(v, d.ReadPosition(), e.Position)
		switch {
		case s.ackedCompactedLocked(v, e.Position):
			d.Skip(&p.Plan, e.Position)
		case !d.Offer(v, &p.Plan, e, g):
			return p.Progressed
		case s.below != nil:
			s.below.delivered(e.Position)
		}
	}
	next := b.Passed.Next()
	s.passLocked(v, d.ReadPosition(), next)
	if d.ReadPosition().Less(next) {
		d.Skip(&p.Plan, b.Passed)
	}
	s.endBelowLocked(v)
	return true
}

// passLocked lets what is stored from one position up to before another count as
// acknowledged: it is compacted away. Where nobody acknowledges what lies between, the
// holes stay below their bound; the rest is backlog until a cumulative acknowledgement.
func (s *Subscription) passLocked(v *dispatch.Bounds, from, to edge.Position) {
	const maxHoles = 5_000
	if gap := (edge.Range{from, to.Before()}); !gap.Empty() && s.cursor.NumAckedRanges() < maxHoles && !s.ackMemoryFullLocked() {
		s.cursor.AckLost(v.Ledgers, []edge.Range{gap})
		s.accountLocked()
	}
}

// ackedCompactedLocked reports whether an entry of the compacted form is acknowledged.
func (s *Subscription) ackedCompactedLocked(v *dispatch.Bounds, p edge.Position) bool {
	if s.below != nil && !v.Ledgers.Start().Less(p) {
		return s.below.acked(p)
	}
	return s.cursor.Acked(p)
}

// below is where a subscription stands among the entries that only the compacted form
// still holds: the cursor knows stored positions alone.
type below struct {
	mark  edge.Position   // acknowledged up to here
	upTo  edge.Position   // delivered up to here
	out   []edge.Position // delivered and not acknowledged, ascending, at most maxBelow
	loses bool            // there were more: what is acknowledged one by one is not known
}

// maxBelow bounds what is known of single entries.
const maxBelow = 10_000

func newBelow(mark edge.Position) *below { return &below{mark: mark, upTo: mark} }

// belowFor is where a subscription stands whose next entry is to be the one given, nil
// if it wants only what the topic itself holds.
func (t *Topic) belowFor(next edge.Position) *below {
	form := t.compacted.Load()
	if form == nil || form.state.Entries == 0 || t.ledger.Ledgers().Start().Less(next) {
		return nil
	}
	if next != edge.Earliest {
		next = next.Before()
	}
	return newBelow(next)
}

// initialBelow is where a new subscription stands.
func (t *Topic) initialBelow(o *edge.SubscribeOptions) *below {
	switch {
	case !o.ReadCompacted || o.Rollback > 0:
		return nil
	case !o.Durable && o.Start != nil:
		return t.belowFor(*o.Start)
	case o.Initial == edge.InitialEarliest:
		return t.belowFor(edge.Earliest)
	}
	return nil
}

// belowPlan goes before a position in a cursor's plan.
const belowPlan = "below "

func (b *below) encode() []byte {
	return fmt.Appendf(nil, "%s%d %d", belowPlan, b.mark.Ledger, b.mark.Entry)
}

// loadBelow takes over what a cursor's plan tells of it.
func (s *Subscription) loadBelow() {
	text, ok := strings.CutPrefix(string(s.cursor.Attachment()), belowPlan)
	if !ok {
		return
	}
	s.cursor.SetAttachment(nil)
	ledger, entry, _ := strings.Cut(text, " ")
	l, notLedger := strconv.ParseInt(ledger, 10, 64)
	e, notEntry := strconv.ParseInt(entry, 10, 64)
	if notLedger == nil && notEntry == nil {
		s.below = newBelow(edge.Position{l, e})
	}
}

func (b *below) acked(p edge.Position) bool {
	if !b.mark.Less(p) {
		return true
	}
	_, waits := slices.BinarySearchFunc(b.out, p, edge.Position.Compare)
	return !b.loses && !b.upTo.Less(p) && !waits
}

func (b *below) delivered(p edge.Position) {
	if !b.upTo.Less(p) {
		return
	}
	b.upTo = p
	if b.loses = b.loses || len(b.out) >= maxBelow; !b.loses {
		b.out = append(b.out, p)
	}
}

// ack acknowledges one entry, or all up to it.
func (b *below) ack(p edge.Position, cumulative bool) {
	i, found := slices.BinarySearchFunc(b.out, p, edge.Position.Compare)
	switch {
	case cumulative:
		if found {
			i++
		}
		b.out = slices.Delete(b.out, 0, i)
		b.mark, b.upTo = edge.Max(b.mark, p), edge.Max(b.upTo, p)
		b.loses = b.loses && p.Less(b.upTo)
	case found:
		b.out = slices.Delete(b.out, i, i+1)
	}
	switch {
	case b.loses:
	case len(b.out) > 0:
		b.mark = edge.Max(b.mark, b.out[0].Before())
	default:
		b.mark = b.upTo
	}
}

// ackBelowLocked takes acknowledgements of what only the compacted form still holds, and
// reports whether there were some.
func (s *Subscription) ackBelowLocked(v *dispatch.Bounds, parts []edge.AckID, cumulative bool) (any bool) {
	if s.below == nil {
		return false
	}
	for i := range parts {
		p := parts[i].Position
		if p.Ledger >= 0 && (cumulative || !v.Ledgers.Start().Less(p) && parts[i].AckSet == nil) {
			s.below.ack(p, cumulative)
			any = true
		}
	}
	s.endBelowLocked(v)
	return any
}

// endBelowLocked forgets what is known of them once nothing more is to come.
func (s *Subscription) endBelowLocked(v *dispatch.Bounds) {
	if b := s.below; b != nil && !b.loses && len(b.out) == 0 && v.Ledgers.Start().Less(s.readLocked()) {
		s.below = nil
	}
}

// readLocked is the next position to be read; kinds that share have none here.
func (s *Subscription) readLocked() edge.Position {
	if d, ok := s.dispatcher.(*dispatch.SingleActive); ok {
		return d.ReadPosition()
	}
	return edge.Earliest
}

// compactedLastLocked corrects the last id for who reads the compacted form: it is the
// last message that a compaction has left, if nothing came behind it (watched on 4.0.7).
func (s *Subscription) compactedLastLocked(id *edge.LastID) {
	form := s.topic.compacted.Load()
	if form == nil {
		return
	}
	st := &form.state
	if id.Last == edge.Earliest || !st.Horizon.Less(id.Last) {
		*id = edge.LastID{Last: edge.Earliest, MarkDelete: id.MarkDelete}
		if st.Entries > 0 {
			id.Last, id.Batch, id.Messages = st.Last, st.LastIndex >= 0, int32(st.LastIndex)+1
		}
	}
	if s.below != nil {
		if id.MarkDelete = s.below.mark; id.MarkDelete == edge.Earliest {
			id.MarkDelete = st.First.Before()
		}
	}
}
