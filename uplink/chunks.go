package uplink

import (
	"bytes"
	"fmt"
	"slices"
	"time"

	"wayside/edge"
	"wayside/edge/memory"
	"wayside/uplink/api"
	"wayside/uplink/internal/route"
	"wayside/wire"
)

// Messages in chunks are put together here and go as one, whose index is that of the last
// chunk: what came between them goes before. Until all are there the cursor stays before the
// first, while others go on; after a restart the plan knows which of those have gone. What is
// too large, or stays incomplete, is parked chunk by chunk.

// chunked is a message of which chunks are missing yet.
type chunked struct {
	uuid   string
	parts  []*held // with their entries, in order
	bytes  int     // of payload
	total  int     // by its header
	until  time.Time
	giving bool // it is being parked
}

// maxChunked bounds how many such messages of a topic are open.
const maxChunked = 8

// maxAssembledChunks is the most chunks that a message may have. Each takes memory however small it is.
const maxAssembledChunks = 1024

// largestChunked bounds the bytes of one: what is put together is there three times, like
// everything on its way, and has to fit the uplink's share of memory.
func (f *forwarder) largestChunked() int {
	_, share := f.up.broker.Memory().Usage(memory.PoolUplink)
	return min(f.up.o.MaxMessageSize, int(share/copiesOfEntry))
}

// gather takes a chunk. When it is the last one m becomes the whole message, and it returns
// whole. With a reason the chunk is to be parked as it is. A client may send chunks again.
func (f *forwarder) gather(h *held, e *edge.Entry, m *wire.Message, now time.Time) (whole bool, reason string) {
	i := slices.IndexFunc(f.chunks, func(c *chunked) bool { return c.uuid == string(m.UUID) && !c.giving })
	if m.ChunkID == 0 {
		if i >= 0 {
			f.dropChunked(i)
		}
		total := int(m.TotalChunkSize)
		switch {
		case total < len(m.Payload):
			return false, fmt.Sprintf("it is a chunk of %d bytes of a message that claims to have %d", len(m.Payload), total)
		case total > f.largestChunked():
			return false, fmt.Sprintf("it is a chunk of a message of %d bytes; limits.memory and limits.message_size allow assembling %d", total, f.largestChunked())
		case m.NumChunks > maxAssembledChunks:
			return false, fmt.Sprintf("it is one of %d chunks; at most %d are assembled", m.NumChunks, maxAssembledChunks)
		case len(f.chunks) == maxChunked:
			return false, fmt.Sprintf("it is a chunk of a message that began while %d others were incomplete", maxChunked)
		}
		i = len(f.chunks)
		f.chunks = append(f.chunks, &chunked{uuid: string(m.UUID), total: total, until: now.Add(f.up.o.ChunkTimeout)})
	}
	if i < 0 {
		return false, "a part of a message in chunks without those before it"
	}
	c := f.chunks[i]
	switch {
	case int(m.ChunkID) < len(c.parts):
		return false, "" // it is there
	case m.NumChunks > maxAssembledChunks || int(m.TotalChunkSize) != c.total:
		return false, "it is a chunk whose header contradicts that of the first chunk"
	case int(m.ChunkID) > len(c.parts) || c.bytes+len(m.Payload) > c.total:
		return false, "a part of a message in chunks of which one is missing"
	}
	c.bytes += len(m.Payload)
	if m.ChunkID+1 < m.NumChunks {
		kept := *e
		h.entry = &kept
		h.apart = true
		c.parts = append(c.parts, h)
		f.count(-h.bytes) // it does not keep the others from coming
		return false, ""
	}
	if c.bytes != c.total {
		c.bytes -= len(m.Payload)
		return false, fmt.Sprintf("it is the last chunk of a message whose chunks do not add up to its %d bytes", c.total)
	}
	var all bytes.Buffer
	all.Grow(c.bytes)
	for _, part := range c.parts {
		if p, err := wire.ParseMessage(part.entry.Data); err == nil { // it was parsed before
			all.Write(p.Payload)
		}
	}
	all.Write(m.Payload)
	m.Payload = all.Bytes()
	f.dropChunked(i)
	return true, ""
}

// dropChunked lets go of the chunks of a message.
func (f *forwarder) dropChunked(i int) {
	for _, part := range f.chunks[i].parts {
		part.release()
	}
	f.chunks = slices.Delete(f.chunks, i, i+1)
}

// before is how far the cursor may go when everything up to a position is done with.
func (f *forwarder) before(p edge.Position) edge.Position {
	for _, c := range f.chunks {
		if len(c.parts) > 0 {
			p = edge.Min(p, c.parts[0].position.Before())
		}
	}
	return p
}

// chunksDue is when the oldest open message is given up, zero for never.
func (f *forwarder) chunksDue() (due time.Time) {
	for _, c := range f.chunks {
		if !c.giving && (due.IsZero() || c.until.Before(due)) {
			due = c.until
		}
	}
	return due
}

// restMayBeUnread reports whether the missing chunks of c may have arrived in time and still be
// unread. A forwarder stops reading while it cannot send, for example during an outage.
func (f *forwarder) restMayBeUnread(c *chunked) bool {
	return f.seen < nextIndex(f.topic) && f.arrived-c.parts[0].receive < f.up.o.ChunkTimeout.Milliseconds()
}

// giveChunksUp parks the messages that stayed incomplete for too long, chunk by chunk, beside
// the line, which has gone on: so each has a producer name of its own.
func (f *forwarder) giveChunksUp(now time.Time) {
	for _, c := range f.chunks {
		if c.giving || now.Before(c.until) {
			continue
		}
		if f.restMayBeUnread(c) {
			c.until = now.Add(f.up.o.ChunkTimeout)
			continue
		}
		c.giving = true
		if !f.spread.Current().Owns(f.strand, c.parts[0].entry.Index, nil, nil) {
			f.post(event{what: chunksParked, consumer: f.seat, chunks: c}) // another strand does
			continue
		}
		seat, apart := f.seat, parker{f: f}
		name := route.ProducerName(f.up.o.EdgeID, f.name.String(), f.topic.IncarnationID(), fmt.Sprintf("%s.chunks%s.%s", f.route.Name, f.strand.Suffix(), c.uuid), 0)
		var entries [][]byte
		var err error
		for _, part := range c.parts {
			it := part.whole(part.entry, fmt.Sprintf("a part of a message in chunks of which only %d came within %v", len(c.parts), f.up.o.ChunkTimeout))[0]
			data, problem := apart.entry(&it, name)
			if problem != nil {
				err = problem
			}
			entries = append(entries, data)
		}
		f.up.wg.Go(func() {
			for _, data := range entries {
				if err == nil {
					err = apart.writer.Write(f.run, f.up.broker, f.parkOn, name, data)
				}
			}
			apart.writer.Close()
			f.post(event{what: chunksParked, consumer: seat, chunks: c, err: err})
		})
	}
}

func (f *forwarder) onChunksParked(e *event, now time.Time) {
	i := slices.Index(f.chunks, e.chunks)
	if i < 0 { // the seat was lost
		return
	}
	c := e.chunks
	if e.err != nil {
		c.giving, c.until = false, now.Add(f.up.o.BackoffMax)
		f.set(api.Waiting, "chunks of a message have to be parked, which fails: "+e.err.Error())
		return
	}
	f.counts.parked.Add(int64(len(c.parts)))
	f.up.o.Logger.Warn("a message in chunks stayed incomplete and is set aside", "topic", f.name.String(),
		"chunks", len(c.parts), "on", f.parkOn.String())
	f.dropChunked(i)
	f.passed(f.reached, now)
}
