package server

import (
	"slices"

	"wayside/edge"
	"wayside/edge/frontend/mqtt/internal/fifo"
)

// With Options.SharesSyncs, a QoS 1 publish is routed before the sync of its entry: from memory, and in the same order
// as one with QoS 0. Only its PUBACK waits for the disk. A crash or a failed append can thus take a message that
// subscribers have received, but not one whose publisher has a PUBACK. These rules keep the queues complete and in
// order:
//
//  1. A publish is routed before its sync only if the store has taken it at its first attempt. One that was held,
//     refused or throttled is routed from its entry. One that the store returns afterwards is stored again, but routed
//     again only by a replay.
//  2. Nothing is routed before its sync while the store refuses copies, or while the log has entries that the routing
//     order does not list: those of the replay, and those that were left to the log during such a stall. Nor is it
//     while the log has no producer.
//  3. A replay recognizes a copy by the index of its entry, which is not known yet. The copy instead carries a
//     watermark: the sequence ID up to which all publishes with originBeforeEntrySync are routed. A publish that
//     overtakes another is above its own watermark, so a crash can repeat it.
//  4. No sequence ID is used twice, even if a copy has outlived its entry.

// beforeEntrySyncPrefix, followed by the name of a log, is the producer name of the copies of its publishes with
// originBeforeEntrySync. The store has that name, so it must not change.
const beforeEntrySyncPrefix = "ahead:"

// beforeEntrySyncState is what a router knows about the publishes with originBeforeEntrySync. All its numbers are
// sequence IDs of the server's producer.
type beforeEntrySyncState struct {
	producer string // see queue.Source
	// unrouted has the publishes that are submitted and not routed yet, in ascending order. Each has a place in the
	// routing order, or had one when a stall began.
	unrouted  []int64
	leftToLog int64 // the last publish, of any origin, that has left the routing order without being routed
	passed    int64 // the last entry that the router has finished
}

func (a *beforeEntrySyncState) remove(sequence int64) {
	switch i, found := slices.BinarySearch(a.unrouted, sequence); {
	case !found:
	case i == 0:
		fifo.Pop(&a.unrouted)
	default:
		a.unrouted = slices.Delete(a.unrouted, i, i+1)
	}
}

// pass records that the router has finished an entry. The publishes up to it that are still unrouted were dropped or
// lost in the log.
func (a *beforeEntrySyncState) pass(sequence int64) {
	a.passed = max(a.passed, sequence)
	for len(a.unrouted) > 0 && a.unrouted[0] <= sequence {
		fifo.Pop(&a.unrouted)
	}
}

// hasBacklog reports whether a publish that was left to the log may still have to be routed.
func (a *beforeEntrySyncState) hasBacklog() bool { return a.passed < a.leftToLog }

// mayRouteBeforeEntrySyncLocked reports whether p, which is being admitted, gets originBeforeEntrySync.
func (r *router) mayRouteBeforeEntrySyncLocked(p *publish) bool {
	s := r.log.srv
	isEligible := s.opts.SharesSyncs && p.qos == 1 && p.conn != nil
	isReplaying := r.routed.Less(r.replayEnd) || s.former.isPendingLocked()
	wouldOvertake := s.queues.Stalled() || r.beforeEntrySync.hasBacklog()

	return isEligible && !isReplaying && !wouldOvertake
}

// addBeforeEntrySyncLocked routes p, which has just been submitted with originBeforeEntrySync, after the foreign entry
// follows. If the store has not taken p, it is routed from its entry instead, should it get one.
func (r *router) addBeforeEntrySyncLocked(p *publish, follows *foreignEntry, appended bool) {
	r.beforeEntrySync.unrouted = append(r.beforeEntrySync.unrouted, p.sequence)
	if appended {
		r.addFromMemoryLocked(p, follows)
	} else {
		r.addStoredLocked(p)
	}
}

// takeBeforeEntrySyncLocked marks the publish with originBeforeEntrySync and a sequence ID as routed, and returns its
// source.
func (r *router) takeBeforeEntrySyncLocked(sequence int64) source {
	r.beforeEntrySync.remove(sequence)

	watermark := r.log.sequence
	if len(r.beforeEntrySync.unrouted) > 0 {
		watermark = r.beforeEntrySync.unrouted[0] - 1
	}

	return source{router: r, position: edge.Latest, replayID: uint64(watermark), beforeEntrySync: true}
}

// awaitTurnBeforeEntrySync waits until the publish of e, which has originBeforeEntrySync, has had its turn to be routed
// from memory. It reports whether it was routed. The result is false if the server is closed during the wait.
func (r *router) awaitTurnBeforeEntrySync(e *edge.Entry, from origin) bool {
	s := r.log.srv
	s.mu.Lock()
	defer s.mu.Unlock()

	sequence := e.Meta.SequenceID
	hasHadTurn := func() bool {
		if len(r.order) == 0 {
			return true
		}

		next := r.order[0]

		return !next.fromMemory || next.publish == nil || next.publish.sequence != sequence
	}

	if !r.awaitTurnUnlocking(e, from) || !r.waitUnlocking(hasHadTurn) {
		return false
	}

	_, isUnrouted := slices.BinarySearch(r.beforeEntrySync.unrouted, sequence)

	return !isUnrouted
}
