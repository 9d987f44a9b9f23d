package pulsar

import "wayside/edge/memory"

// inlineBytes is the size of a connection's private control buffers, enough for a few receipts.
// Beyond that, a pooled buffer is used.
const inlineBytes = 256

// controlFrames buffers frames without payload (responses and notifications) until they are
// written. It is double-buffered, so one half can be written while the other fills.
type controlFrames struct {
	pool      *bufferPool
	buf       []byte
	pooled    bool // buf belongs to pool
	half      int  // index of the inline buffer being filled
	inline    [2][inlineBytes]byte
	responses int          // number of responses; each holds a reply slot
	lease     memory.Lease // memory reserved for large frames
}

// grow ensures that buf has capacity for n more bytes.
func (c *controlFrames) grow(n int) {
	if c.buf == nil {
		c.buf = c.inline[c.half][:0]
	}
	if cap(c.buf)-len(c.buf) >= n {
		return
	}
	var larger []byte
	pooled := false
	if len(c.buf)+n <= bufferSize && !c.pooled {
		larger = c.pool.get()
		pooled = larger != nil
	}
	if larger == nil {
		larger = make([]byte, 0, max(2*len(c.buf), len(c.buf)+n))
	}
	larger = append(larger, c.buf...)
	if c.pooled {
		c.pool.put(c.buf)
	}
	c.buf, c.pooled = larger, pooled
}

func (c *controlFrames) add(frame []byte) {
	c.grow(len(frame))
	c.buf = append(c.buf, frame...)
}

// controlBatch is the content taken from a controlFrames for one write.
type controlBatch struct {
	buf       []byte
	pooled    bool
	responses int
	lease     memory.Lease // released by the owner of the batch
}

// take removes and returns the buffered frames. The result must be passed to release before the
// next take.
func (c *controlFrames) take() controlBatch {
	g := controlBatch{c.buf, c.pooled, c.responses, c.lease}
	c.buf, c.pooled, c.responses, c.lease = nil, false, 0, memory.Lease{}
	c.half = 1 - c.half
	return g
}

// release returns the buffer of g to the pool.
func (c *controlFrames) release(g controlBatch) {
	if g.pooled {
		c.pool.put(g.buf)
	}
}
