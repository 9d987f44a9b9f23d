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
	maxCopiedEntry = 1 << 10
	// messageHeaderBytes is the maximum size of a MESSAGE frame without its entry and ack_set.
	messageHeaderBytes = 128
)

// maxEntrySize returns the size in bytes of the largest entry that can be delivered.
func (s *Server) maxEntrySize() int { return wire.MaxFrame(s.opts.MaxMessageSize) - messageHeaderBytes }

// maxAckSetWordBytes is the maximum encoded size of one ack_set word.
const maxAckSetWordBytes = 11

// writeBatch is the content of one vectored write: control frames, then MESSAGE frames.
type writeBatch struct {
	control  controlBatch
	pooled   []byte   // the pool's buffer behind buf, or nil
	buf      []byte   // frame headers and small entries
	flushed  int      // length of the prefix of buf that is already in vec
	vec      [][]byte // data not yet written
	items    []delivery
	starts   []int // offset of each item's frame
	size     int   // total bytes
	written  int
	ackSet   []int64
	msg      wire.MessageHead
	vecUsed  int                       // number of used elements of vecArray
	vecArray [2*batchFrames + 2][]byte // backing array of vec
}

func (b *writeBatch) allocBuffer(pool *bufferPool) {
	if b.pooled = pool.get(); b.pooled != nil {
		b.buf = b.pooled
		return
	}
	b.buf = make([]byte, 0, 8*messageHeaderBytes)
}

func (b *writeBatch) full() bool {
	return len(b.items) == batchFrames || b.size >= batchBytes || b.buf != nil && cap(b.buf)-len(b.buf) < messageHeaderBytes
}

// add appends the MESSAGE frame for one delivery.
func (b *writeBatch) add(it delivery) {
	data := it.d.Entry.Data
	b.starts = append(b.starts, b.size)
	b.items = append(b.items, it)
	before := len(b.buf)
	b.buf = wire.AppendMessage(b.buf, b.command(&it), len(data))
	b.size += len(b.buf) - before + len(data)
	if len(data) <= maxCopiedEntry && cap(b.buf)-len(b.buf) >= len(data) {
		b.buf = append(b.buf, data...)
		return
	}
	b.flushBuf()
	b.vec = append(b.vec, data)
}

// flushBuf appends the new part of buf to vec.
func (b *writeBatch) flushBuf() {
	if len(b.buf) > b.flushed {
		b.vec = append(b.vec, b.buf[b.flushed:])
		b.flushed = len(b.buf)
	}
}

func (b *writeBatch) command(it *delivery) *wire.MessageHead {
	d := &it.d
	b.ackSet = b.ackSet[:0]
	if len(d.Entry.Data)+maxAckSetWordBytes*len(d.AckSet) <= it.consumer.s.srv.maxEntrySize() { // otherwise the whole batch is delivered
		for _, w := range d.AckSet {
			b.ackSet = append(b.ackSet, int64(w))
		}
	}
	b.msg = wire.MessageHead{
		ConsumerID: it.consumer.id,
		Ledger:     d.Entry.Position.Ledger, Entry: d.Entry.Position.Entry,
		Partition:       it.consumer.partition,
		RedeliveryCount: d.Redelivered,
		AckSet:          b.ackSet,
		ConsumerEpoch:   d.Epoch, HasEpoch: d.Epoch >= 0,
	}
	return &b.msg
}

// releaseWritten releases the deliveries whose frames are completely written.
func (b *writeBatch) releaseWritten(o *outbox) {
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
func (b *writeBatch) end(i int) int {
	if i+1 < len(b.starts) {
		return b.starts[i+1]
	}
	return b.size
}

// truncate removes and returns the deliveries whose frames have not been started. Afterwards the
// unwritten data no longer refers to the batch's buffer.
func (b *writeBatch) truncate() []delivery {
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
	removed := slices.Clone(b.items[keep:])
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
	return removed
}
