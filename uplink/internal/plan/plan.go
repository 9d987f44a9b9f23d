package plan

import "wayside/edge/clock"

// ProducerSpec holds the producer settings that must not change when a message is resent.
type ProducerSpec struct {
	Name      string // the cloud keeps one highest sequence ID per name
	Topic     string // full name of the cloud topic
	BatchSize int    // messages at which the client closes a batch
	Shared    bool   // its sends follow the rules in shared.go
}

// segment is a range of message indexes that are sent, or may have been sent, in the same form by
// the same producer.
type segment struct {
	first, last uint64
	batch       bool // exactly one batch; otherwise singles, with last as the watermark
	producer    ProducerSpec

	// The remaining fields are not stored.
	durableBelow   uint64 // lower indexes are in the durable plan and may be sent
	savingBelow    uint64 // lower indexes are in the save in progress
	sentBelow      uint64 // lower indexes of singles may have been sent and must be resent singly
	inheritedBelow uint64 // lower indexes may have been sent before the last restart; 0 for none
}

func (s *segment) has(index uint64) bool { return s.first <= index && index <= s.last }

// Plan is the durable state of a forwarder, which is stored in its cursor. It holds the producer
// identity for new sends and the open segments, in index order.
type Plan struct {
	edgeID   string // edge ID of the current epoch
	Target   string // cloud topic of the current epoch
	Epoch    uint64 // part of the producer name; raised when the old name is unsafe to use
	Next     uint64 // every lower index is committed: stored in the cloud or dead-lettered
	segments []segment

	foundBelow     uint64          // a read-back found uncommitted messages below this index; 0 for none
	uncertainEpoch uint64          // while foundBelow is set: the oldest epoch under which they were sent
	contested      bool            // while foundBelow is set: another device or copy may have sent these indexes
	uncertainBelow uint64          // lower indexes are resent although they may be in the cloud
	incarnation    string          // the topic's incarnation ID when nothing was last in doubt
	LastContact    clock.Timestamp // when the cloud was last known to have the producer's state
	lastConfirmed  MessageID       // a confirmed message that precedes all uncommitted ones in the cloud topic
	confirmedName  uint32          // the nameSum of the producer of the last receipt if that is shared, else 0

	// Counts of committed messages. They are saved with Next, so they stay exact across a crash.
	Reordered, Repeated uint64
}

// duplicateReceipt is the position in the receipt of a send that the cloud dropped as a duplicate.
var duplicateReceipt = MessageID{-1, -1}

// MessageID is the position of an entry in a cloud topic. The zero value means unknown; only the
// very first entry of a cluster has that position.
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

// plansAfter reports whether a segment starts after index.
func (p *Plan) plansAfter(index uint64) bool {
	return len(p.segments) > 0 && p.segments[len(p.segments)-1].first > index
}

// BatchesEnd returns the index after the last planned batch, or 0 if there is none.
func (p *Plan) BatchesEnd() (end uint64) {
	for _, s := range p.segments {
		if s.batch {
			end = s.last + 1
		}
	}
	return end
}

// oldestTopic returns the cloud topic of the oldest uncommitted message.
func (p *Plan) oldestTopic() string {
	if len(p.segments) > 0 {
		return p.segments[0].producer.Topic
	}
	return p.Target
}

// leaveTopic forgets lastConfirmed if oldestTopic is no longer former, because it is a position in that topic.
func (p *Plan) leaveTopic(former string) {
	if p.oldestTopic() != former {
		p.lastConfirmed = MessageID{}
	}
}

// Commit advances Next to next, unless it is already higher, and drops the segments below it.
func (p *Plan) Commit(next uint64) {
	defer p.leaveTopic(p.oldestTopic())
	p.Next = max(p.Next, next)
	if p.Next >= p.foundBelow {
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

// Trim lowers the watermarks of singles to the messages that may have been sent. It is called when
// the forwarder stops, so that later messages are planned with the route's settings at that time.
func (p *Plan) Trim() {
	defer p.leaveTopic(p.oldestTopic())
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

// cut truncates the segment of singles that contains index, so that it ends before index.
func (p *Plan) cut(index uint64) {
	defer p.leaveTopic(p.oldestTopic())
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
