package pulsar

import "wayside/edge/memory"

// inlineBytes is the size of a connection's private control buffers, enough for a few receipts.
// Beyond that, a pooled buffer is used.
const inlineBytes = 256

// controlFrames buffers frames without payload (responses and notifications) until they are
// written. It is double-buffered, so one half can be written while the other fills.
type control struct {
	pool   *buffers
	buf    []byte
	lent   bool // buf belongs to pool
	half   int  // index of the inline buffer being filled
	own    [2][inlineBytes]byte
	frames int          // number of responses; each holds a reply slot
	grant  memory.Lease // memory reserved for large frames
}

// grow ensures that buf has capacity for n more bytes.
func (c *control) grow(n int) {
	if c.buf == nil {
		c.buf = c.own[c.half][:0]
	}
	if cap(c.buf)-len(c.buf) >= n {
		return
	}
	var larger []byte
	lent := false
	if len(c.buf)+n <= bufferSize && !c.lent {
		larger = c.pool.get()
		lent = larger != nil
	}
	if larger == nil {
		larger = make([]byte, 0, max(2*len(c.buf), len(c.buf)+n))
	}
	larger = append(larger, c.buf...)
	if c.lent {
		c.pool.put(c.buf)
	}
	c.buf, c.lent = larger, lent
}

func (c *control) add(frame []byte) {
	c.grow(len(frame))
	c.buf = append(c.buf, frame...)
}

// controlBatch is the content taken from a controlFrames for one write.
type gathered struct {
	buf    []byte
	lent   bool
	frames int
	grant  memory.Lease // released by the owner of the batch
}

// take removes and returns the buffered frames. The result must be passed to release before the
// next take.
func (c *control) take() gathered {
	g := gathered{c.buf, c.lent, c.frames, c.grant}
	c.buf, c.lent, c.frames, c.grant = nil, false, 0, memory.Lease{}
	c.half = 1 - c.half
	return g
}

// release returns the buffer of g to the pool.
func (c *control) release(g gathered) {
	if g.lent {
		c.pool.put(g.buf)
	}
}
