package broker

import (
	"crypto/sha256"
	"encoding/binary"

	"wayside/edge"
	"wayside/edge/internal/rangeset"
)

// chunkOwners keeps the chunks of a message with one consumer (protocol 3.7), and
// remembers the chunks whose owner could not take them when they were read, so that
// they hold nobody up. The zero value is empty; the subscription's lock guards it.
type chunkOwners struct {
	owners map[uint64]*FlowState        // by chunkKey
	parked map[*FlowState]*rangeset.Set // read, and waiting for their owner
}

// chunkKey hashes the id of a chunked message, whose length the client chooses.
func chunkKey(id string) uint64 {
	sum := sha256.Sum256([]byte(id))
	return binary.LittleEndian.Uint64(sum[:])
}

// maxChunkOwners bounds the chunked messages that are under way (protocol 3.7).
const maxChunkOwners = 1_000

// own makes a consumer the owner. At the bound some message loses its own: one whose
// last chunk never came, most likely.
func (o *chunkOwners) own(id uint64, c *FlowState) {
	if o.owners == nil {
		o.owners = map[uint64]*FlowState{}
	}
	for other := range o.owners {
		if len(o.owners) < maxChunkOwners {
			break
		}
		delete(o.owners, other)
	}
	o.owners[id] = c
}

// park keeps an entry for its owner.
func (o *chunkOwners) park(c *FlowState, p edge.Position) {
	if o.parked == nil {
		o.parked = map[*FlowState]*rangeset.Set{}
	}
	r := o.parked[c]
	if r == nil {
		r = &rangeset.Set{}
		o.parked[c] = r
	}
	r.Add(p)
}

// unpark takes out what waits for an owner.
func (o *chunkOwners) unpark(c *FlowState, visit func(edge.Position)) {
	r := o.parked[c]
	if r == nil {
		return
	}
	delete(o.parked, c)
	for p := range rangeset.Positions(r) {
		visit(p)
	}
}

// leave forgets a consumer as owner.
func (o *chunkOwners) leave(c *FlowState) {
	for id, owner := range o.owners {
		if owner == c {
			delete(o.owners, id)
		}
	}
}

// drop forgets entries that wait for their owner.
func (o *chunkOwners) drop(gone edge.Range) {
	for c, r := range o.parked {
		if r.RemoveRange(gone); r.Len() == 0 {
			delete(o.parked, c)
		}
	}
}

// waiting is the number of entries that wait for their owner.
func (o *chunkOwners) waiting() int {
	n := int64(0)
	for _, r := range o.parked {
		n += r.Len()
	}
	return int(n)
}
