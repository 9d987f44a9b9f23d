package uplink

import (
	"hash/crc32"
	"slices"
)

// This file decides what happens to sends that ended without a receipt.
//
// The cloud deduplicates by keeping one number per producer name: the highest sequence ID that it
// has stored. It can refuse one send and store the next, and the error can be lost with the
// connection. So a duplicate receipt for ID n proves only that some ID >= n was stored. The
// planner compares the highest ID, which the cloud reports when a producer is created, with the ID
// of the oldest unconfirmed send:
//
//   - Lower: nothing unconfirmed was stored. The sends are repeated.
//   - Equal: that send was stored and nothing after it. Its duplicate receipt is proof.
//   - Higher, or none although the cloud should know the name: any of the sends may be missing.
//     The cloud topic is read back (readback.go) and the messages found there are skipped. A
//     missing message below the highest ID is sent under a new producer epoch.
//
// A message that arrives after a later one is counted in plan.reordered. One that is sent again
// after an inconclusive read-back is counted in plan.repeated.

// noSequence is the highest sequence ID of a producer name that the cloud does not know.
const noSequence = -1

// maxDoubtEpochs bounds the producer epochs that a read-back looks for.
const maxDoubtEpochs = 1024

// recovery is the planner's volatile knowledge of unconfirmed sends.
type recovery struct {
	p *planner // set by load

	highest  int64               // highest sequence ID that the cloud reported for the session's name
	there    map[uint64]sighting // messages found in the cloud and not yet skipped; nil before any read-back
	ahead    uint64              // one past the highest index that this line is known to have stored
	needed   bool                // the session must read back before it sends
	reading  bool                // the read-back has started
	verified bool                // the session has read back
	unproven bool                // the cloud's answer contradicted highest; the name cannot be used again
}

// sighting describes a message that a read-back found.
type sighting struct {
	trace    trace // zero if one of this line's own producers sent it
	late     bool  // stored after a message with a higher index
	repeated bool  // it may have been stored more than once
}

// exists limits what an earlier process may have sent to the indexes below end, the index of the
// topic's next message.
func (r *recovery) exists(end uint64) {
	for i := range r.p.plan.open {
		if s := &r.p.plan.open[i]; !s.batch {
			s.earlier = min(s.earlier, end)
			s.left = min(s.left, max(end, s.first))
		}
	}
}

// unconfirmedEnd returns one past the highest index that may have been sent under the names of
// the open segments. It is at least plan.next.
func (r *recovery) unconfirmedEnd() uint64 {
	end := r.p.plan.next
	for _, s := range r.p.plan.open {
		end = max(end, s.earlier)
	}
	for _, it := range r.p.window.items[r.p.window.head:] {
		if it.tried {
			end = max(end, it.last+1)
		}
	}
	return end
}

// doubtEnd returns one past the highest index that may be in the cloud, under any name.
func (r *recovery) doubtEnd() uint64 { return max(r.p.plan.until, r.unconfirmedEnd()) }

// sequenceID returns the sequence ID of the send that carries the message at index.
func (p *planner) sequenceID(index uint64) int64 {
	if s := p.plan.find(index); s != nil && s.batch {
		return int64(s.first)
	}
	return int64(index)
}

// oldest returns the index of the oldest message that is not settled.
func (r *recovery) oldest() uint64 {
	if r.p.window.empty() {
		return r.p.plan.next
	}
	return r.p.window.items[r.p.window.head].first
}

// nameTaken reports whether the cloud knows a sequence ID that was never sent under the
// session's name: another device, or a newer copy of this store, has used the name.
func (r *recovery) nameTaken() bool { return r.highest >= int64(r.unconfirmedEnd()) }

// needsReadBack reports whether a new session must read the cloud topic before it sends. expired
// means that the cloud may have dropped the deduplication state of an absent producer.
func (r *recovery) needsReadBack(expired bool) bool {
	switch {
	case r.unproven, r.p.plan.until > 0 && r.there == nil:
		return true
	case r.unconfirmedEnd() == r.p.plan.next:
		return false
	case r.highest == noSequence: // after a receipt, this means that deduplication is off or has forgotten
		return expired || r.p.plan.last != place{}
	}
	return r.highest > r.p.sequenceID(r.oldest())
}

// found applies the result of a read-back. If it is not conclusive, messages that were not found
// may be in the cloud too. Nothing is sent until the plan has recorded the result.
func (r *recovery) found(there map[uint64]sighting, conclusive bool) {
	end := r.storedEnd()
	if r.p.plan.until == 0 {
		r.p.plan.since = r.p.plan.epoch
	}
	if r.there == nil {
		r.there = make(map[uint64]sighting, len(there))
	}
	for i, s := range there {
		s.repeated = i < r.p.plan.vague
		r.there[i] = s
		if s.trace == (trace{}) {
			r.ahead = max(r.ahead, i+1)
		}
	}
	r.p.plan.until = r.ahead
	for i := range r.there {
		r.p.plan.until = max(r.p.plan.until, i+1)
	}
	r.p.plan.settle(r.p.plan.next)
	if !conclusive {
		r.p.plan.vague = max(r.p.plan.vague, end)
	}
	if r.unproven {
		r.p.renew()
	}
	r.needed, r.reading, r.unproven, r.verified = false, false, false, true
	for i := range r.p.plan.open {
		s := &r.p.plan.open[i]
		s.durable, s.saving = s.first, 0
	}
	r.p.dirty = true
}

// storedEnd is doubtEnd, lowered to the end of the send that the cloud reports as its highest.
func (r *recovery) storedEnd() uint64 {
	if r.highest == noSequence || r.unproven {
		return r.doubtEnd()
	}
	end := uint64(r.highest) + 1
	if s := r.p.plan.find(end - 1); s != nil && s.batch {
		end = s.last + 1
	}
	return max(end, r.p.plan.until)
}

// shadowed reports whether the cloud would drop the message at index as a duplicate although the
// read-back did not find it.
func (r *recovery) shadowed(index uint64) bool {
	return r.verified && r.p.sequenceID(index) < r.highest
}

// forget drops all doubt. It is for a change of target or cursor, after which earlier sends no
// longer matter.
func (r *recovery) forget() {
	r.reset()
	r.p.plan.until, r.p.plan.vague = 0, 0
}

// contested gives up the producer name because another device or another copy of the store has
// used it. The new epoch lies apart epochs ahead, so that the two do not meet again. Messages
// below end, the index of the topic's next message, are skipped only if the cloud has an equal one.
func (r *recovery) contested(end, apart uint64) {
	r.p.renew()
	r.p.plan.epoch += apart
	r.reset()
	r.p.plan.since, r.p.plan.until, r.p.plan.rival = r.p.plan.epoch, max(end, r.p.plan.next+1), true
}

// born records the topic's birth ID; end is the index of its next message. A topic that was
// restored from a copy has a new ID, and its original may have sent the backlog since. The plan
// shows that by its older ID, unless the copy was made before the first plan; then only restored
// does.
func (r *recovery) born(birth string, restored bool, end uint64) {
	if r.p.plan.birth != birth && (r.p.plan.birth != "" || restored) && r.p.plan.next < end && !r.p.plan.rival {
		r.contested(end, 0)
	}
	if r.p.plan.until == 0 || r.p.plan.birth == "" {
		r.p.plan.birth = birth
	}
}

// trace is a fingerprint that tells a message from another one with the same index.
type trace struct {
	sum   uint32 // of key and payload
	event int64  // ms since 1970
}

// sameEvent is how far two event times of one message may differ, in ms. An event time that is
// derived from the arrival time changes when the clock is corrected.
const sameEvent = 2000

func (t trace) is(other trace) bool {
	apart := t.event - other.event
	return t.sum == other.sum && apart <= sameEvent && apart >= -sameEvent
}

func traceOf(key string, payload []byte, event int64) trace {
	table := castagnoli()
	return trace{crc32.Update(crc32.Checksum([]byte(key), table), table, payload), event}
}

// isThere reports whether a read-back found the message in the cloud.
func (r *recovery) isThere(it *item) bool {
	if it.found { // skipped before its session ended, behind an unconfirmed send
		return true
	}
	s, ok := r.there[it.first]
	return ok && !it.whole && (s.trace == trace{} || s.trace.is(r.p.trace(it)))
}

// pass skips the next messages that are already in the cloud, and reports whether there were any.
func (r *recovery) pass() (some bool) {
	for !r.p.parking && r.p.window.sent < len(r.p.window.items) {
		it := &r.p.window.items[r.p.window.sent]
		if !r.isThere(it) {
			return some
		}
		some = true
		if !it.found {
			s := r.there[it.first]
			it.found, it.late, it.repeated = true, s.late, s.repeated
			delete(r.there, it.first)
		}
		r.p.window.send(1)
		r.p.window.answer(it)
	}
	return some
}

// names returns the producer names under which unconfirmed messages may have been sent.
func (r *recovery) names() []string {
	var all []string
	for _, s := range r.p.plan.open {
		all = append(all, s.by.producer)
	}
	epochs := uint64(0)
	if r.p.plan.until > 0 {
		epochs = min(r.p.plan.epoch-r.p.plan.since, maxDoubtEpochs)
	}
	for back := range epochs + 1 {
		all = append(all, r.p.name(r.p.plan.epoch-back))
	}
	return slices.Compact(all)
}

func (r *recovery) reset() { *r = recovery{p: r.p, highest: noSequence} }
