package pulsar

import (
	"slices"

	"wayside/wire"
)

const (
	// batchFrames and batchBytes limit the size of one write.
	batchFrames = 128
	batchBytes  = 256 << 10
	// maxCopiedEntry is the largest entry that is copied into the write buffer. Larger entries are
	// written in place.
	copied = 1 << 10
	// messageHeaderBytes is the maximum size of a MESSAGE frame without its entry and ack_set.
	headBytes = 128
)

// maxEntrySize returns the size in bytes of the largest entry that can be delivered.
func (s *Server) longest() int { return wire.MaxFrame(s.opts.MaxMessageSize) - headBytes }

// maxAckSetWordBytes is the maximum encoded size of one ack_set word.
const maxWord = 11

// writeBatch is the content of one vectored write: control frames, then MESSAGE frames.
type batch struct {
	answers gathered
	lent    []byte   // the pool's buffer behind buf, or nil
	buf     []byte   // frame headers and small entries
	cutAt   int      // length of the prefix of buf that is already in vec
	vec     [][]byte // data not yet written
	items   []item
	starts  []int // offset of each item's frame
	size    int   // total bytes
	written int
	words   []int64
	msg     wire.MessageHead
	parts   int                       // number of used elements of vecArray
	whole   [2*batchFrames + 2][]byte // backing array of vec
}

func (b *batch) makeRoom(pool *buffers) {
	if b.lent = pool.get(); b.lent != nil {
		b.buf = b.lent
		return
	}
	b.buf = make([]byte, 0, 8*headBytes)
}

func (b *batch) full() bool {
	return len(b.items) == batchFrames || b.size >= batchBytes || b.buf != nil && cap(b.buf)-len(b.buf) < headBytes
}

// add appends the MESSAGE frame for one delivery.
func (b *batch) add(it item) {
	data := it.d.Entry.Data
	b.starts = append(b.starts, b.size)
	b.items = append(b.items, it)
	before := len(b.buf)
	b.buf = wire.AppendMessage(b.buf, b.head(&it), len(data))
	b.size += len(b.buf) - before + len(data)
	if len(data) <= copied && cap(b.buf)-len(b.buf) >= len(data) {
		b.buf = append(b.buf, data...)
		return
	}
	b.cut()
	b.vec = append(b.vec, data)
}

// flushBuf appends the new part of buf to vec.
func (b *batch) cut() {
	if len(b.buf) > b.cutAt {
		b.vec = append(b.vec, b.buf[b.cutAt:])
		b.cutAt = len(b.buf)
	}
}

func (b *batch) head(it *item) *wire.MessageHead {
	d := &it.d
	b.words = b.words[:0]
	if len(d.Entry.Data)+maxWord*len(d.AckSet) <= it.to.s.srv.longest() { // otherwise the whole batch is delivered
		for _, w := range d.AckSet {
			b.words = append(b.words, int64(w))
		}
	}
	b.msg = wire.MessageHead{
		ConsumerID: it.to.id,
		Ledger:     d.Entry.Position.Ledger, Entry: d.Entry.Position.Entry,
		Partition:       it.to.partition,
		RedeliveryCount: d.Redelivered,
		AckSet:          b.words,
		ConsumerEpoch:   d.Epoch, HasEpoch: d.Epoch >= 0,
	}
	return &b.msg
}

// releaseWritten releases the deliveries whose frames are completely written.
func (b *batch) retire(o *outbox) {
	done := 0
	for done < len(b.items) && b.end(done) <= b.written {
		done++
	}
	freed := int64(0)
	for i := range b.items[:done] {
		freed += b.items[i].cost()
		b.items[i].d.Lease.Release()
	}
	o.free.Add(freed)
	b.items = slices.Delete(b.items, 0, done)
	b.starts = slices.Delete(b.starts, 0, done)
}

// end returns the end offset of item i's frame.
func (b *batch) end(i int) int {
	if i+1 < len(b.starts) {
		return b.starts[i+1]
	}
	return b.size
}

// truncate removes and returns the deliveries whose frames have not been started. Afterwards the
// unwritten data no longer refers to the batch's buffer.
func (b *batch) shorten() []item {
	keep := len(b.items)
	for keep > 0 && b.starts[keep-1] >= b.written {
		keep--
	}
	if keep == 0 && len(b.items) > 0 && b.starts[0] == b.written {
		keep = 1 // keep one frame to detect when the client reads again
	}
	end := b.size
	if keep < len(b.items) {
		end = b.starts[keep]
	}
	back := slices.Clone(b.items[keep:])
	clear(b.items[keep:])
	b.items, b.starts, b.size = b.items[:keep], b.starts[:keep], end
	left := end - b.written
	rest := make([][]byte, 0, 2)
	for _, v := range b.vec {
		v = v[:min(len(v), left)]
		if left -= len(v); len(v) == 0 {
			continue
		}
		if len(v) <= bufferSize { // may be part of the pooled buffer
			v = slices.Clone(v)
		}
		rest = append(rest, v)
	}
	b.vec = rest
	return back
}
