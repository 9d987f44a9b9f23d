package dispatch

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
	owners   map[uint64]*Consumer        // by chunkKey
	deferred map[*Consumer]*rangeset.Set // read, and waiting for their owner
}

// chunkKey hashes the id of a chunked message, whose length the client chooses.
func chunkKey(id string) uint64 {
	sum := sha256.Sum256([]byte(id))
	return binary.LittleEndian.Uint64(sum[:])
}

// maxChunkOwners bounds the chunked messages that are under way (protocol 3.7).
const maxChunkOwners = 1_000

// assign makes a consumer the owner. At the bound some message loses its own: one whose
// last chunk never came, most likely.
func (o *chunkOwners) assign(id uint64, c *Consumer) {
	if o.owners == nil {
		o.owners = map[uint64]*Consumer{}
	}
	for other := range o.owners {
		if len(o.owners) < maxChunkOwners {
			break
		}
		delete(o.owners, other)
	}
	o.owners[id] = c
}

// deferEntry keeps an entry for its owner.
func (o *chunkOwners) deferEntry(c *Consumer, p edge.Position) {
	if o.deferred == nil {
		o.deferred = map[*Consumer]*rangeset.Set{}
	}
	r := o.deferred[c]
	if r == nil {
		r = &rangeset.Set{}
		o.deferred[c] = r
	}
	r.Add(p)
}

// takeDeferred takes out what waits for an owner.
func (o *chunkOwners) takeDeferred(c *Consumer, visit func(edge.Position)) {
	r := o.deferred[c]
	if r == nil {
		return
	}
	delete(o.deferred, c)
	for p := range rangeset.Positions(r) {
		visit(p)
	}
}

// removeConsumer forgets a consumer as owner.
func (o *chunkOwners) removeConsumer(c *Consumer) {
	for id, owner := range o.owners {
		if owner == c {
			delete(o.owners, id)
		}
	}
}

// drop forgets entries that wait for their owner.
func (o *chunkOwners) drop(gone edge.Range) {
	for c, r := range o.deferred {
		if r.RemoveRange(gone); r.Len() == 0 {
			delete(o.deferred, c)
		}
	}
}

// numDeferred is the number of entries that wait for their owner.
func (o *chunkOwners) numDeferred() int {
	n := int64(0)
	for _, r := range o.deferred {
		n += r.Len()
	}
	return int(n)
}
