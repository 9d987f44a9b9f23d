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

// assembler joins the chunks of chunked messages.
type assembler struct {
	f *forwarder

	chunks []*chunkAssembly // messages of which not all is there
}

// Messages in chunks are put together here and go as one, whose index is that of the last
// chunk: what came between them goes before. Until all are there the cursor stays before the
// first, while others go on; after a restart the plan knows which of those have gone. What is
// too large, or stays incomplete, is parked chunk by chunk.

// chunkAssembly is a message of which chunks are missing yet.
type chunkAssembly struct {
	uuid      string
	parts     []*entryRef // with their entries, in order
	bytes     int         // of payload
	total     int         // by its header
	deadline  time.Time
	abandoned bool // it is being parked
}

// maxAssemblies bounds how many such messages of a topic are open.
const maxAssemblies = 8

// maxAssembledChunks is the most chunks that a message may have. Each takes memory however small it is.
const maxAssembledChunks = 1024

// maxSize bounds the bytes of one: what is put together is there three times, like
// everything on its way, and has to fit the uplink's share of memory.
func (a *assembler) maxSize() int {
	_, share := a.f.up.broker.Memory().Usage(memory.PoolUplink)
	return min(a.f.up.opts.MaxMessageSize, int(share/copiesOfEntry))
}

// add takes a chunk. When it is the last one m becomes the whole message, and it returns
// whole. With a reason the chunk is to be parked as it is. A client may send chunks again.
func (a *assembler) add(h *entryRef, e *edge.Entry, m *wire.Message, now time.Time) (whole bool, reason string) {
	i := slices.IndexFunc(a.chunks, func(c *chunkAssembly) bool { return c.uuid == string(m.UUID) && !c.abandoned })
	if m.ChunkID == 0 {
		if i >= 0 {
			a.drop(i)
		}
		total := int(m.TotalChunkSize)
		switch {
		case total < len(m.Payload):
			return false, fmt.Sprintf("it is a chunk of %d bytes of a message that claims to have %d", len(m.Payload), total)
		case total > a.maxSize():
			return false, fmt.Sprintf("it is a chunk of a message of %d bytes; limits.memory and limits.message_size allow assembling %d", total, a.maxSize())
		case m.NumChunks > maxAssembledChunks:
			return false, fmt.Sprintf("it is one of %d chunks; at most %d are assembled", m.NumChunks, maxAssembledChunks)
		case len(a.chunks) == maxAssemblies:
			return false, fmt.Sprintf("it is a chunk of a message that began while %d others were incomplete", maxAssemblies)
		}
		i = len(a.chunks)
		a.chunks = append(a.chunks, &chunkAssembly{uuid: string(m.UUID), total: total, deadline: now.Add(a.f.up.opts.ChunkTimeout)})
	}
	if i < 0 {
		return false, "a part of a message in chunks without those before it"
	}
	c := a.chunks[i]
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
		h.isChunk = true
		c.parts = append(c.parts, h)
		a.f.addHeldBytes(-h.bytes) // it does not keep the others from coming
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
	a.drop(i)
	return true, ""
}

// drop lets go of the chunks of a message.
func (a *assembler) drop(i int) {
	for _, part := range a.chunks[i].parts {
		part.release()
	}
	a.chunks = slices.Delete(a.chunks, i, i+1)
}

// ackLimit is how far the cursor may go when everything up to a position is done with.
func (a *assembler) ackLimit(p edge.Position) edge.Position {
	for _, c := range a.chunks {
		if len(c.parts) > 0 {
			p = edge.Min(p, c.parts[0].position.Before())
		}
	}
	return p
}

// deadline is when the oldest open message is given up, zero for never.
func (a *assembler) deadline() (due time.Time) {
	for _, c := range a.chunks {
		if !c.abandoned && (due.IsZero() || c.deadline.Before(due)) {
			due = c.deadline
		}
	}
	return due
}

// restMayBeUnread reports whether the missing chunks of c may have arrived in time and still be
// unread. A forwarder stops reading while it cannot send, for example during an outage.
func (a *assembler) restMayBeUnread(c *chunkAssembly) bool {
	return a.f.reader.decodedBelow < nextIndex(a.f.topic) && a.f.reader.lastReceiveTime-c.parts[0].receiveTime < a.f.up.opts.ChunkTimeout.Milliseconds()
}

// expire parks the messages that stayed incomplete for too long, chunk by chunk, beside
// the line, which has gone on: so each has a producer name of its own.
func (a *assembler) expire(now time.Time) {
	for _, c := range a.chunks {
		if c.abandoned || now.Before(c.deadline) {
			continue
		}
		if a.restMayBeUnread(c) {
			c.deadline = now.Add(a.f.up.opts.ChunkTimeout)
			continue
		}
		c.abandoned = true
		if !a.f.sharder.assignment.Current().Owns(a.f.sharder.id, c.parts[0].entry.Index, nil, nil) {
			a.f.post(event{kind: chunksDeadLettered, consumer: a.f.consumer, chunks: c}) // another strand does
			continue
		}
		seat, apart := a.f.consumer, deadLetterer{f: a.f}
		name := route.ProducerName(a.f.up.opts.EdgeID, a.f.name.String(), a.f.topic.IncarnationID(), fmt.Sprintf("%s.chunks%s.%s", a.f.route.Name, a.f.sharder.id.Suffix(), c.uuid), 0)
		var entries [][]byte
		var err error
		for _, part := range c.parts {
			it := part.undecodedItem(part.entry, fmt.Sprintf("a part of a message in chunks of which only %d came within %v", len(c.parts), a.f.up.opts.ChunkTimeout))[0]
			data, problem := apart.entry(&it, name)
			if problem != nil {
				err = problem
			}
			entries = append(entries, data)
		}
		a.f.up.wg.Go(func() {
			for _, data := range entries {
				if err == nil {
					err = apart.writer.Write(a.f.run, a.f.up.broker, a.f.deadLetterTopic, name, data)
				}
			}
			apart.writer.Close()
			a.f.post(event{kind: chunksDeadLettered, consumer: seat, chunks: c, err: err})
		})
	}
}

func (a *assembler) onDeadLettered(e *event, now time.Time) {
	i := slices.Index(a.chunks, e.chunks)
	if i < 0 { // the seat was lost
		return
	}
	c := e.chunks
	if e.err != nil {
		c.abandoned, c.deadline = false, now.Add(a.f.up.opts.BackoffMax)
		a.f.reporter.setState(api.Waiting, "chunks of a message have to be parked, which fails: "+e.err.Error())
		return
	}
	a.f.counters.deadLetters.Add(int64(len(c.parts)))
	a.f.up.opts.Logger.Warn("a message in chunks stayed incomplete and is set aside", "topic", a.f.name.String(),
		"chunks", len(c.parts), "on", a.f.deadLetterTopic.String())
	a.drop(i)
	a.f.reader.skipTo(a.f.reader.lastPosition, now)
}
