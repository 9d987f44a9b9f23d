package dispatch

import (
	"crypto/sha256"
	"encoding/binary"
	"maps"

	"wayside/edge"
	"wayside/edge/internal/rangeset"
)

// chunkOwners routes all chunks of a message to the same consumer. Chunks whose owner is not ready
// are deferred, so that they do not block other consumers. The zero value is empty. The
// subscription's lock guards it.
type chunkOwners struct {
	owners   map[uint64]*Consumer        // the key is a chunkKey
	deferred map[*Consumer]*rangeset.Set // chunks waiting for their owner
}

// chunkKey hashes the UUID of a chunked message, because the client controls its length.
func chunkKey(id string) uint64 {
	sum := sha256.Sum256([]byte(id))
	return binary.LittleEndian.Uint64(sum[:])
}

// maxChunkOwners bounds the chunked messages in progress.
const maxChunkOwners = 1_000

// assign makes c the owner of a message. At the limit it evicts an arbitrary message, most likely
// one whose last chunk never arrived.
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

// deferEntry holds an entry until its owner c is ready.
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

// takeDeferred removes and visits the entries deferred for c.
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

// removeConsumer releases the messages that c owns.
func (o *chunkOwners) removeConsumer(c *Consumer) {
	maps.DeleteFunc(o.owners, func(_ uint64, owner *Consumer) bool { return owner == c })
}

// drop removes the deferred entries in a range.
func (o *chunkOwners) drop(dropped edge.Range) {
	for c, r := range o.deferred {
		r.RemoveRange(dropped)
		if r.Len() == 0 {
			delete(o.deferred, c)
		}
	}
}

// numDeferred returns the number of deferred entries.
func (o *chunkOwners) numDeferred() int {
	n := int64(0)
	for _, r := range o.deferred {
		n += r.Len()
	}

	return int(n)
}
