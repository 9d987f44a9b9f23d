package dispatch

import (
	"errors"

	"wayside/edge"
	"wayside/edge/internal/rangeset"
)

// keySharedState preserves per-key order on a Key_Shared subscription. Only one consumer at a time
// has pending entries with a given key hash, and no entry overtakes an earlier one with the same
// hash.
type keySharedState struct {
	selector      hashRangeSelector[*Consumer]
	sticky        bool
	outOfOrder    bool
	queued        map[edge.Position]uint16 // key hashes of the entries in the redelivery queue
	queuedPerHash map[uint16]int           // number of queued entries per hash
	owners        map[uint16]hashOwner     // hashes with pending entries
	blockedHashes map[uint16]struct{}      // hashes with an undeliverable entry in this round
	unblocked     bool                     // a hash with queued entries was released since the last Unblocked call
	// no queued entry is deliverable until a consumer becomes ready or a hash is released
	allBlocked bool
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
	if conflict, ok := errors.AsType[*rangeConflict[*Consumer]](err); ok {
		return &edge.InUseError{
			Err: edge.ErrHashRangeConflict, Resource: "Range conflict with consumer " + conflict.holder.opts.Consumer,
			Holder: conflict.holder.peer,
		}
	}

	return err
}

func (k *keySharedState) removeConsumer(c *Consumer) {
	k.selector.remove(c)
	k.allBlocked = false
}

// addQueued records the key hash of an entry in the redelivery queue.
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
	k.queuedPerHash[keyHash]--
	if k.queuedPerHash[keyHash] == 0 {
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

// addPending counts an entry that was delivered to c and is not acknowledged yet.
func (k *keySharedState) addPending(keyHash uint16, c *Consumer) {
	owner := k.owners[keyHash]
	owner.consumer = c
	owner.entries++
	k.owners[keyHash] = owner
}

func (k *keySharedState) removePending(keyHash uint16) {
	owner := k.owners[keyHash]
	owner.entries--
	if owner.entries <= 0 {
		delete(k.owners, keyHash)
		if k.queuedPerHash[keyHash] > 0 {
			k.allBlocked = false
			k.unblocked = true
		}

		return
	}

	k.owners[keyHash] = owner
}

// readyConsumer returns the consumer that can receive an entry with keyHash now, or nil.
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

// choose is like readyConsumer, but returns nil if the entry would overtake another with the same
// hash.
func (k *keySharedState) choose(keyHash uint16, redelivery bool) *Consumer {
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

// nextRedeliveries starts a round and returns up to n ranges of queued entries that are deliverable
// now.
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
