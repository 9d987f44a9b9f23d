package plan

import "wayside/edge/clock"

// ProducerSpec is who sends and where to: what must not change when a send goes again.
type ProducerSpec struct {
	Name      string // name at the cloud, which keeps one highest id for each
	Topic     string // full name of the cloud topic
	BatchSize int    // messages of a full batch, the client's own limit for this producer
}

// segment is a range of topic-wide message indexes that leaves, or may have left, the
// device in one way.
type segment struct {
	first, last uint64
	batch       bool // one batch of exactly these; else singles, last being the mark
	producer    ProducerSpec

	// What follows is not stored.
	durableBelow   uint64 // indexes below are synced with the plan and may leave
	savingBelow    uint64 // indexes below are in the save under way
	sentBelow      uint64 // of singles: indexes below may have left and must go singly
	inheritedBelow uint64 // indexes below may have left in an earlier life of the program, 0 for none
}

func (s *segment) has(index uint64) bool { return s.first <= index && index <= s.last }

// Plan is the durable part of a forwarder, kept in the cursor: which identity new
// sends have, and the ordered list of segments that are open.
type Plan struct {
	edgeID   string // edge id of the newest epoch
	Target   string // cloud topic of the newest epoch
	Epoch    uint64 // raised whenever ids could be taken for others under the old name
	Next     uint64 // every index below is settled: in the cloud, or parked
	segments []segment

	foundBelow     uint64          // a read-back found messages below this index that are not settled; 0 for none
	doubtEpoch     uint64          // while until is set: the oldest epoch under which they were sent
	contested      bool            // while until is set: another device or copy may have sent these indexes
	uncertainBelow uint64          // indexes below are sent again although they may be in the cloud
	incarnation    string          // the topic's birth ID when nothing was last in doubt
	LastContact    clock.Timestamp // when the cloud last knew the producer for certain
	lastConfirmed  MessageID       // a confirmed message that precedes all unsettled ones in the cloud topic

	// Counts of settled messages. They are saved with next, so a crash loses or repeats none.
	Reordered, Repeated uint64
}

// duplicateReceipt is the position in the receipt of a send that the cloud dropped as a duplicate.
var duplicateReceipt = MessageID{-1, -1}

// MessageID is that of an entry in a cloud topic, {0, 0} if it is not known: only the first entry
// of a cloud has it.
type MessageID struct{ Ledger, Entry int64 }

// find returns the segment that holds an index, or nil.
func (p *Plan) find(index uint64) *segment {
	for i := range p.segments {
		if p.segments[i].has(index) {
			return &p.segments[i]
		}
	}
	return nil
}

// Commit drops what lies below next.
func (p *Plan) Commit(next uint64) {
	if p.Next = max(p.Next, next); p.Next >= p.foundBelow {
		p.foundBelow, p.contested = 0, false
	}
	n := 0
	for n < len(p.segments) && p.segments[n].last < p.Next {
		n++
	}
	p.segments = append(p.segments[:0], p.segments[n:]...)
	if len(p.segments) > 0 && !p.segments[0].batch {
		p.segments[0].first = max(p.segments[0].first, p.Next)
	}
}

// Trim lowers the marks of singles to what may have left. It is for the end, when nothing
// more is sent: what follows is planned anew, for where its route leads then.
func (p *Plan) Trim() {
	kept := p.segments[:0]
	for _, s := range p.segments {
		if !s.batch {
			if s.sentBelow <= s.first {
				continue
			}
			s.last = min(s.last, s.sentBelow-1)
		}
		kept = append(kept, s)
	}
	p.segments = kept
}

// cut takes an index and all above it out of a segment of singles.
func (p *Plan) cut(index uint64) {
	kept := p.segments[:0]
	for _, s := range p.segments {
		if s.has(index) && !s.batch {
			if s.first == index {
				continue
			}
			s.last = index - 1
		}
		kept = append(kept, s)
	}
	p.segments = kept
}
