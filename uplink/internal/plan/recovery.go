package plan

import (
	"hash/crc32"
	"slices"
)

// This file handles sends that ended without a receipt.
//
// The cloud deduplicates by keeping one number per producer name: the highest sequence ID that it
// has stored. It can refuse one send and store the next, and the error can be lost with the
// connection. So a duplicate receipt for ID n proves only that some ID >= n was stored. The planner
// compares the highest ID, which the cloud reports when a producer is created, with the ID of the
// oldest unconfirmed send:
//
//   - Lower: nothing unconfirmed was stored. The sends are repeated.
//   - Equal: that send was stored and nothing after it. Its duplicate receipt is proof.
//   - Higher, or none although the cloud should know the name: any of the sends may be missing. The
//     cloud topic is read back and the messages found there are skipped. A missing message below
//     the highest ID is sent under a new producer epoch.
//
// A message that arrives after a later one is counted in Plan.Reordered. One that is resent after
// an inconclusive read-back is counted in Plan.Repeated.

// noSequence is the highest sequence ID of a producer name that the cloud does not know.
const noSequence = -1

// maxUncertainEpochs bounds the producer epochs that a read-back looks for.
const maxUncertainEpochs = 1024

// Recovery is the planner's volatile knowledge of unconfirmed sends.
type Recovery[T any] struct {
	p *Planner[T] // set by Planner.Load

	highest       int64                   // highest sequence ID that the cloud reported for the open producer's name
	foundMessages map[uint64]FoundMessage // messages found in the cloud and not yet skipped; nil before any read-back
	StoredBelow   uint64                  // one past the highest index that this forwarder is known to have stored
	Needed        bool                    // the open producer must read back before it sends
	reading       bool                    // the read-back has started
	verified      bool                    // a read-back has completed since the producer was opened
	unproven      bool                    // the cloud's answer contradicted highest; the name cannot be used again
}

// FoundMessage describes a message that a read-back found.
type FoundMessage struct {
	fingerprint Fingerprint // zero if one of this forwarder's producers sent it
	reordered   bool        // stored after a message with a higher index
	repeated    bool        // the message may have been stored more than once
}

// LimitTo records that an earlier process can only have sent indexes below end, the index of the
// topic's next message.
func (r *Recovery[T]) LimitTo(end uint64) {
	for i := range r.p.Plan.segments {
		if s := &r.p.Plan.segments[i]; !s.batch {
			s.inheritedBelow = min(s.inheritedBelow, end)
			s.sentBelow = min(s.sentBelow, max(end, s.first))
		}
	}
}

// unconfirmedEnd returns one past the highest index that may have been sent under the names of the
// open segments. It is at least Plan.Next.
func (r *Recovery[T]) unconfirmedEnd() uint64 {
	end := r.p.Plan.Next
	for _, s := range r.p.Plan.segments {
		end = max(end, s.inheritedBelow)
	}
	for _, it := range r.p.Window.items[r.p.Window.head:] {
		if it.attempted {
			end = max(end, it.Last+1)
		}
	}
	return end
}

// UncertainEnd returns one past the highest index that may be in the cloud, under any name.
func (r *Recovery[T]) UncertainEnd() uint64 { return max(r.p.Plan.foundBelow, r.unconfirmedEnd()) }

// sequenceID returns the sequence ID of the send that carries the message at index.
func (p *Planner[T]) sequenceID(index uint64) int64 {
	if s := p.Plan.find(index); s != nil && s.batch {
		return int64(s.first)
	}
	return int64(index)
}

// oldest returns the index of the oldest uncommitted message.
func (r *Recovery[T]) oldest() uint64 {
	if r.p.Window.Empty() {
		return r.p.Plan.Next
	}
	return r.p.Window.items[r.p.Window.head].First
}

// NameTaken reports whether the cloud knows a sequence ID that was never sent under the open
// producer's name: another device, or a newer copy of this store, has used the name.
func (r *Recovery[T]) NameTaken() bool { return r.highest >= int64(r.unconfirmedEnd()) }

// needsReadBack reports whether a new producer must read the cloud topic before it sends. expired
// means that the cloud may have dropped the deduplication state of an absent producer.
func (r *Recovery[T]) needsReadBack(expired bool) bool {
	switch {
	case r.unproven, r.p.Plan.foundBelow > 0 && r.foundMessages == nil:
		return true
	case r.unconfirmedEnd() == r.p.Plan.Next:
		return false
	case r.highest == noSequence: // after a receipt, this means that deduplication is off or its state has expired
		return expired || r.p.Plan.lastConfirmed != MessageID{}
	}
	return r.highest > r.p.sequenceID(r.oldest())
}

// OnReadBack applies the result of a read-back. If it is not conclusive, messages that were not found
// may be in the cloud too. Nothing is sent until the plan has recorded the result.
func (r *Recovery[T]) OnReadBack(found map[uint64]FoundMessage, conclusive bool) {
	end := r.storedEnd()
	if r.p.Plan.foundBelow == 0 {
		r.p.Plan.uncertainEpoch = r.p.Plan.Epoch
	}
	if r.foundMessages == nil {
		r.foundMessages = make(map[uint64]FoundMessage, len(found))
	}
	for i, m := range found {
		m.repeated = i < r.p.Plan.uncertainBelow
		r.foundMessages[i] = m
		if m.fingerprint == (Fingerprint{}) {
			r.StoredBelow = max(r.StoredBelow, i+1)
		}
	}
	r.p.Plan.foundBelow = r.StoredBelow
	for i := range r.foundMessages {
		r.p.Plan.foundBelow = max(r.p.Plan.foundBelow, i+1)
	}
	r.p.Plan.Commit(r.p.Plan.Next)
	if !conclusive {
		r.p.Plan.uncertainBelow = max(r.p.Plan.uncertainBelow, end)
	}
	if r.unproven {
		r.p.BumpEpoch()
	}
	r.Needed, r.reading, r.unproven, r.verified = false, false, false, true
	for i := range r.p.Plan.segments {
		s := &r.p.Plan.segments[i]
		s.durableBelow, s.savingBelow = s.first, 0
	}
	r.p.Dirty = true
}

// storedEnd is UncertainEnd, lowered to the end of the send that the cloud reports as its highest.
func (r *Recovery[T]) storedEnd() uint64 {
	if r.highest == noSequence || r.unproven {
		return r.UncertainEnd()
	}
	end := uint64(r.highest) + 1
	if s := r.p.Plan.find(end - 1); s != nil && s.batch {
		end = s.last + 1
	}
	return max(end, r.p.Plan.foundBelow)
}

// shadowed reports whether the cloud would drop the message at index as a duplicate although the
// read-back did not find it.
func (r *Recovery[T]) shadowed(index uint64) bool {
	return r.verified && r.p.sequenceID(index) < r.highest
}

// discard forgets all unconfirmed sends. It is for a change of target or cursor, after which
// earlier sends no longer matter.
func (r *Recovery[T]) discard() {
	r.reset()
	r.p.Plan.foundBelow, r.p.Plan.uncertainBelow = 0, 0
}

// OnNameConflict abandons the producer name because another device or another copy of the store has
// used it. It skips the given number of epochs, so that the two do not collide again. Messages
// below end, the index of the topic's next message, are skipped only if the cloud has an equal one.
// On a shared topic they are all sent, and counted as repeated.
func (r *Recovery[T]) OnNameConflict(end, epochs uint64) {
	r.p.BumpEpoch()
	r.p.Plan.Epoch += epochs
	r.reset()
	if r.p.SharedName != nil {
		r.p.Plan.uncertainBelow, r.p.Plan.foundBelow, r.p.Plan.contested = max(r.p.Plan.uncertainBelow, end), 0, false
		return
	}
	r.p.Plan.uncertainEpoch, r.p.Plan.foundBelow, r.p.Plan.contested = r.p.Plan.Epoch, max(end, r.p.Plan.Next+1), true
}

// SetIncarnation records the topic's incarnation ID; end is the index of its next message. A topic
// that was restored from a backup has a new ID, and its original may have sent the backlog since.
// An older ID in the plan reveals that. If the backup predates the first plan, only restored does.
func (r *Recovery[T]) SetIncarnation(incarnation string, restored bool, end uint64) {
	isCopy := r.p.Plan.incarnation != incarnation && (r.p.Plan.incarnation != "" || restored)
	if isCopy && r.p.Plan.Next < end && !r.p.Plan.contested {
		r.OnNameConflict(end, 0)
	}
	if r.p.Plan.foundBelow == 0 || r.p.Plan.incarnation == "" {
		r.p.Plan.incarnation = incarnation
	}
}

// Fingerprint distinguishes different messages that have the same index.
type Fingerprint struct {
	Sum       uint32 // the checksum of key and payload
	EventTime int64  // Unix milliseconds
}

// eventTimeTolerance is how far two event times of one message may differ, in ms. An event time that is
// derived from the arrival time changes when the clock is corrected.
const eventTimeTolerance = 2000

func (f Fingerprint) matches(other Fingerprint) bool {
	delta := f.EventTime - other.EventTime
	return f.Sum == other.Sum && delta <= eventTimeTolerance && delta >= -eventTimeTolerance
}

// NewFingerprint returns the fingerprint of a message with the given event time, in Unix milliseconds.
func NewFingerprint(key string, payload []byte, eventTime int64) Fingerprint {
	table := castagnoli()
	return Fingerprint{crc32.Update(crc32.Checksum([]byte(key), table), table, payload), eventTime}
}

// InCloud reports whether a read-back found the message in the cloud.
func (r *Recovery[T]) InCloud(it *Item[T]) bool {
	if it.Found { // skipped under an earlier producer, after an unconfirmed send
		return true
	}
	m, ok := r.foundMessages[it.First]
	return ok && !it.Undecoded && (m.fingerprint == Fingerprint{} || m.fingerprint.matches(r.p.Fingerprint(it)))
}

// skipFound skips the next messages that are already in the cloud, and reports whether there were any.
func (r *Recovery[T]) skipFound() (skipped bool) {
	for !r.p.DeadLettering && r.p.Window.sent < len(r.p.Window.items) {
		it := &r.p.Window.items[r.p.Window.sent]
		if !r.InCloud(it) {
			return skipped
		}
		skipped = true
		if !it.Found {
			m := r.foundMessages[it.First]
			it.Found, it.Reordered, it.Repeated = true, m.reordered, m.repeated
			delete(r.foundMessages, it.First)
		}
		r.p.Window.send(1)
		r.p.Window.ack(it)
	}
	return skipped
}

// names returns the producer names under which unconfirmed messages may have been sent.
func (r *Recovery[T]) names() []string {
	var all []string
	for _, s := range r.p.Plan.segments {
		all = append(all, s.producer.Name)
	}
	epochs := uint64(0)
	if r.p.Plan.foundBelow > 0 {
		epochs = min(r.p.Plan.Epoch-r.p.Plan.uncertainEpoch, maxUncertainEpochs)
	}
	for back := range epochs + 1 {
		all = append(all, r.p.ProducerName(r.p.Plan.Epoch-back))
	}
	return slices.Compact(all)
}

func (r *Recovery[T]) reset() { *r = Recovery[T]{p: r.p, highest: noSequence} }
