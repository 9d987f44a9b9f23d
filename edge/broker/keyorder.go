package broker

import (
	"errors"

	"wayside/edge"
	"wayside/edge/internal/rangeset"
)

// keySharedState keeps the order of each key on Key_Shared (protocol 3.8): a slot's entries
// go to its owner, one consumer at a time, and none overtakes an earlier one of its slot.
type keySharedState struct {
	selector      hashRangeSelector[*FlowState]
	sticky        bool
	outOfOrder    bool
	queued        map[edge.Position]uint16 // entries of the replay set
	queuedPerHash map[uint16]int           // how many of them have a slot
	owners        map[uint16]hashOwner     // slots with delivered, unacknowledged entries
	blockedHashes map[uint16]struct{}      // slots whose entry could not go in this round
	unblocked     bool                     // since it was asked, a slot was freed that others wait for
	allBlocked    bool                     // of the replay set nothing can go, until somebody is ready that was not, or a slot is free
}

type hashOwner struct {
	consumer *FlowState
	entries  int
}

func newKeySharedState(sticky, outOfOrder bool) *keySharedState {
	return &keySharedState{
		sticky: sticky, outOfOrder: outOfOrder,
		queued: map[edge.Position]uint16{}, queuedPerHash: map[uint16]int{},
		owners: map[uint16]hashOwner{}, blockedHashes: map[uint16]struct{}{},
	}
}

func (k *keySharedState) addConsumer(c *FlowState) error {
	k.allBlocked = false
	if !k.sticky {
		return k.selector.addAutoSplit(c)
	}
	err := k.selector.addSticky(c, c.opts.Ranges)
	var conflict *rangeConflict[*FlowState]
	if errors.As(err, &conflict) {
		return &edge.InUseError{edge.ErrHashRangeConflict, "Range conflict with consumer " + conflict.holder.opts.Consumer, conflict.holder.peer}
	}
	return err
}

func (k *keySharedState) removeConsumer(c *FlowState) {
	k.selector.remove(c)
	k.allBlocked = false
}

// addQueued notes that an entry of the replay set has a slot.
func (k *keySharedState) addQueued(p edge.Position, slot uint16) {
	if _, ok := k.queued[p]; !ok {
		k.queued[p] = slot
		k.queuedPerHash[slot]++
	}
}

func (k *keySharedState) removeQueued(p edge.Position) {
	slot, ok := k.queued[p]
	if !ok {
		return
	}
	delete(k.queued, p)
	if k.queuedPerHash[slot]--; k.queuedPerHash[slot] == 0 {
		delete(k.queuedPerHash, slot)
	}
}

func (k *keySharedState) removeQueuedRange(r edge.Range) {
	for at := range k.queued {
		if r.Contains(at) {
			k.removeQueued(at)
		}
	}
}

// addPending and free count what the owner of a slot has not acknowledged.
func (k *keySharedState) addPending(slot uint16, c *FlowState) {
	h := k.owners[slot]
	h.consumer = c
	h.entries++
	k.owners[slot] = h
}

func (k *keySharedState) removePending(slot uint16) {
	h := k.owners[slot]
	if h.entries--; h.entries <= 0 {
		delete(k.owners, slot)
		if k.queuedPerHash[slot] > 0 {
			k.allBlocked, k.unblocked = false, true
		}
		return
	}
	k.owners[slot] = h
}

// readyConsumer is the consumer that may have an entry of the slot now, nil if none.
func (k *keySharedState) readyConsumer(slot uint16) *FlowState {
	c, ok := k.selector.owner(slot)
	if !ok {
		return nil
	}
	if !c.ready() {
		c.missedEntry = true
		return nil
	}
	if h, ok := k.owners[slot]; ok && h.consumer != c && !k.outOfOrder {
		return nil
	}
	return c
}

// choose is taker for one entry, which may not overtake another of its slot.
func (k *keySharedState) choose(p edge.Position, slot uint16, replay bool) *FlowState {
	if !k.outOfOrder {
		if _, ok := k.blockedHashes[slot]; ok {
			return nil
		}
		if !replay && k.queuedPerHash[slot] > 0 {
			return nil
		}
	}
	c := k.readyConsumer(slot)
	if c == nil {
		k.blockedHashes[slot] = struct{}{}
	}
	return c
}

// nextRedeliveries returns up to n entries of the replay set that could go now. It begins a round.
func (k *keySharedState) nextRedeliveries(replay *rangeset.Set, n int) []edge.Range {
	clear(k.blockedHashes)
	if k.allBlocked {
		return nil
	}
	var picked []edge.Range
	for p := range rangeset.Positions(replay) {
		if len(picked) >= n {
			break
		}
		slot := k.queued[p]
		if _, ok := k.blockedHashes[slot]; ok {
			continue
		}
		if k.readyConsumer(slot) == nil {
			k.blockedHashes[slot] = struct{}{}
			continue
		}
		if last := len(picked) - 1; last >= 0 && picked[last].Last.Next() == p {
			picked[last].Last = p
		} else {
			picked = append(picked, edge.Range{p, p})
		}
	}
	clear(k.blockedHashes)
	k.allBlocked = picked == nil
	return picked
}

func (k *keySharedState) clear() {
	clear(k.queued)
	clear(k.queuedPerHash)
	clear(k.owners)
	clear(k.blockedHashes)
	k.allBlocked = false
}
