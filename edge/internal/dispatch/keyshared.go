package dispatch

import (
	"errors"

	"wayside/edge"
	"wayside/edge/internal/rangeset"
)

// keySharedState keeps the order of each key on Key_Shared (protocol 3.8): a slot's entries
// go to its owner, one consumer at a time, and none overtakes an earlier one of its slot.
type keySharedState struct {
	selector      hashRangeSelector[*Consumer]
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
	consumer *Consumer
	entries  int
}

func newKeySharedState(sticky, outOfOrder bool) *keySharedState {
	return &keySharedState{
		sticky: sticky, outOfOrder: outOfOrder,
		queued: map[edge.Position]uint16{}, queuedPerHash: map[uint16]int{},
		owners: map[uint16]hashOwner{}, blockedHashes: map[uint16]struct{}{},
	}
}

func (k *keySharedState) addConsumer(c *Consumer) error {
	k.allBlocked = false
	if !k.sticky {
		return k.selector.addAutoSplit(c)
	}
	err := k.selector.addSticky(c, c.opts.Ranges)
	var conflict *rangeConflict[*Consumer]
	if errors.As(err, &conflict) {
		return &edge.InUseError{Err: edge.ErrHashRangeConflict, Resource: "Range conflict with consumer " + conflict.holder.opts.Consumer, Holder: conflict.holder.peer}
	}
	return err
}

func (k *keySharedState) removeConsumer(c *Consumer) {
	k.selector.remove(c)
	k.allBlocked = false
}

// addQueued notes that an entry of the replay set has a slot.
func (k *keySharedState) addQueued(p edge.Position, keyHash uint16) {
	if _, ok := k.queued[p]; !ok {
		k.queued[p] = keyHash
		k.queuedPerHash[keyHash]++
	}
}

func (k *keySharedState) removeQueued(p edge.Position) {
	keyHash, ok := k.queued[p]
	if !ok {
		return
	}
	delete(k.queued, p)
	if k.queuedPerHash[keyHash]--; k.queuedPerHash[keyHash] == 0 {
		delete(k.queuedPerHash, keyHash)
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
func (k *keySharedState) addPending(keyHash uint16, c *Consumer) {
	h := k.owners[keyHash]
	h.consumer = c
	h.entries++
	k.owners[keyHash] = h
}

func (k *keySharedState) removePending(keyHash uint16) {
	h := k.owners[keyHash]
	if h.entries--; h.entries <= 0 {
		delete(k.owners, keyHash)
		if k.queuedPerHash[keyHash] > 0 {
			k.allBlocked, k.unblocked = false, true
		}
		return
	}
	k.owners[keyHash] = h
}

// readyConsumer is the consumer that may have an entry of the slot now, nil if none.
func (k *keySharedState) readyConsumer(keyHash uint16) *Consumer {
	c, ok := k.selector.owner(keyHash)
	if !ok {
		return nil
	}
	if !c.ready() {
		c.missedEntry = true
		return nil
	}
	if h, ok := k.owners[keyHash]; ok && h.consumer != c && !k.outOfOrder {
		return nil
	}
	return c
}

// choose is taker for one entry, which may not overtake another of its slot.
func (k *keySharedState) choose(p edge.Position, keyHash uint16, redelivery bool) *Consumer {
	if !k.outOfOrder {
		if _, ok := k.blockedHashes[keyHash]; ok {
			return nil
		}
		if !redelivery && k.queuedPerHash[keyHash] > 0 {
			return nil
		}
	}
	c := k.readyConsumer(keyHash)
	if c == nil {
		k.blockedHashes[keyHash] = struct{}{}
	}
	return c
}

// nextRedeliveries returns up to n entries of the replay set that could go now. It begins a round.
func (k *keySharedState) nextRedeliveries(queue *rangeset.Set, n int) []edge.Range {
	clear(k.blockedHashes)
	if k.allBlocked {
		return nil
	}
	var picked []edge.Range
	for p := range rangeset.Positions(queue) {
		if len(picked) >= n {
			break
		}
		keyHash := k.queued[p]
		if _, ok := k.blockedHashes[keyHash]; ok {
			continue
		}
		if k.readyConsumer(keyHash) == nil {
			k.blockedHashes[keyHash] = struct{}{}
			continue
		}
		if last := len(picked) - 1; last >= 0 && picked[last].Last.Next() == p {
			picked[last].Last = p
		} else {
			picked = append(picked, edge.Range{First: p, Last: p})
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
