package uplink

import "wayside/edge/clock"

// identity is who sends and where to: what must not change when a send goes again.
type identity struct {
	producer string // name at the cloud, which keeps one highest id for each
	target   string // full name of the cloud topic
	count    int    // messages of a full batch, the client's own limit for this producer
}

// segment is a range of topic-wide message indexes that leaves, or may have left, the
// device in one way.
type segment struct {
	first, last uint64
	batch       bool // one batch of exactly these; else singles, last being the mark
	by          identity

	// What follows is not stored.
	durable uint64 // indexes below are synced with the plan and may leave
	saving  uint64 // indexes below are in the save under way
	left    uint64 // of singles: indexes below may have left and must go singly
	earlier uint64 // indexes below may have left in an earlier life of the program, 0 for none
}

func (s *segment) has(index uint64) bool { return s.first <= index && index <= s.last }

// plan is the durable part of a forwarder, kept in the cursor: which identity new
// sends have, and the ordered list of segments that are open.
type plan struct {
	edge   string // edge id of the newest epoch
	target string // cloud topic of the newest epoch
	epoch  uint64 // raised whenever ids could be taken for others under the old name
	next   uint64 // every index below is settled: in the cloud, or parked
	open   []segment

	until   uint64          // a read-back found messages below this index that are not settled; 0 for none
	since   uint64          // while until is set: the oldest epoch under which they were sent
	rival   bool            // while until is set: another device or copy may have sent these indexes
	vague   uint64          // indexes below are sent again although they may be in the cloud
	birth   string          // the topic's birth ID when nothing was last in doubt
	contact clock.Timestamp // when the cloud last knew the producer for certain
	last    place           // a confirmed message that precedes all unsettled ones in the cloud topic

	// Counts of settled messages. They are saved with next, so a crash loses or repeats none.
	reordered, repeated uint64
}

// duplicateReceipt is the position in the receipt of a send that the cloud dropped as a duplicate.
var duplicateReceipt = place{-1, -1}

// place is that of an entry in a cloud topic, {0, 0} if it is not known: only the first entry
// of a cloud has it.
type place struct{ ledger, entry int64 }

// find returns the segment that holds an index, or nil.
func (p *plan) find(index uint64) *segment {
	for i := range p.open {
		if p.open[i].has(index) {
			return &p.open[i]
		}
	}
	return nil
}

// settle drops what lies below next.
func (p *plan) settle(next uint64) {
	if p.next = max(p.next, next); p.next >= p.until {
		p.until, p.rival = 0, false
	}
	n := 0
	for n < len(p.open) && p.open[n].last < p.next {
		n++
	}
	p.open = append(p.open[:0], p.open[n:]...)
	if len(p.open) > 0 && !p.open[0].batch {
		p.open[0].first = max(p.open[0].first, p.next)
	}
}

// trim lowers the marks of singles to what may have left. It is for the end, when nothing
// more is sent: what follows is planned anew, for where its route leads then.
func (p *plan) trim() {
	kept := p.open[:0]
	for _, s := range p.open {
		if !s.batch {
			if s.left <= s.first {
				continue
			}
			s.last = min(s.last, s.left-1)
		}
		kept = append(kept, s)
	}
	p.open = kept
}

// cut takes an index and all above it out of a segment of singles.
func (p *plan) cut(index uint64) {
	kept := p.open[:0]
	for _, s := range p.open {
		if s.has(index) && !s.batch {
			if s.first == index {
				continue
			}
			s.last = index - 1
		}
		kept = append(kept, s)
	}
	p.open = kept
}
