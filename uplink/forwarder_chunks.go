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
	*stream
	budget *budget
	cursor *cursor

	chunks []*chunkAssembly // incomplete messages
}

// A chunked message is reassembled and forwarded as one message with the index of its last chunk,
// so messages interleaved with its chunks are sent first. The cursor stays before the first chunk
// until the message is complete. After a restart, the plan shows which interleaved messages were
// sent. A message that is too large or stays incomplete is dead-lettered chunk by chunk.

// chunkAssembly is an incomplete chunked message.
type chunkAssembly struct {
	uuid      string
	parts     []*entryRef // the chunks in order, with entryRef.entry set
	bytes     int         // payload bytes so far
	total     int         // payload bytes according to the header
	deadline  time.Time
	abandoned bool // the message is being dead-lettered
	room      roomWait
}

// maxAssemblies limits the incomplete messages of a topic.
const maxAssemblies = 8

// maxAssembledChunks limits the chunks of a message. Each takes memory however small it is.
const maxAssembledChunks = 1024

// maxSize returns the size limit of an assembled message in bytes. All copies of it must fit into
// the uplink's memory pool.
func (a *assembler) maxSize() int {
	_, share := a.link.broker.Memory().Usage(memory.PoolUplink)
	return min(a.link.opts.MaxMessageSize, int(share/copiesOfEntry))
}

// add adds a chunk. After the last chunk, it replaces the payload of m by the whole message and
// returns true. If reason is not empty, the chunk must be dead-lettered. Duplicate chunks are
// ignored.
func (a *assembler) add(ref *entryRef, e *edge.Entry, m *wire.Message, now time.Time) (whole bool, reason string) {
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
		a.chunks = append(a.chunks, &chunkAssembly{uuid: string(m.UUID), total: total, deadline: now.Add(a.link.opts.ChunkTimeout)})
	}
	if i < 0 {
		return false, "it is a chunk of a message whose first chunk is missing"
	}
	c := a.chunks[i]
	switch {
	case int(m.ChunkID) < len(c.parts):
		return false, "" // duplicate
	case m.NumChunks > maxAssembledChunks || int(m.TotalChunkSize) != c.total:
		return false, "it is a chunk whose header contradicts that of the first chunk"
	case int(m.ChunkID) > len(c.parts) || c.bytes+len(m.Payload) > c.total:
		return false, "it is a chunk of a message with a missing chunk"
	}
	c.bytes += len(m.Payload)
	if m.ChunkID+1 < m.NumChunks {
		kept := *e
		ref.entry = &kept
		ref.isChunk = true
		c.parts = append(c.parts, ref)
		a.budget.addHeldBytes(-ref.bytes) // it must not block the delivery of later chunks
		return false, ""
	}
	if c.bytes != c.total {
		c.bytes -= len(m.Payload)
		return false, fmt.Sprintf("it is the last chunk of a message whose chunks do not add up to its %d bytes", c.total)
	}
	var all bytes.Buffer
	all.Grow(c.bytes)
	for _, part := range c.parts {
		if p, err := wire.ParseMessage(part.entry.Data); err == nil { // it was parsed successfully before
			all.Write(p.Payload)
		}
	}
	all.Write(m.Payload)
	m.Payload = all.Bytes()
	a.drop(i)
	return true, ""
}

// drop releases the chunks of the i-th incomplete message.
func (a *assembler) drop(i int) {
	for _, part := range a.chunks[i].parts {
		part.release()
	}
	a.chunks = slices.Delete(a.chunks, i, i+1)
}

// ackLimit returns p, or an earlier position that keeps the cursor before all incomplete messages.
func (a *assembler) ackLimit(p edge.Position) edge.Position {
	for _, c := range a.chunks {
		if len(c.parts) > 0 {
			p = edge.Min(p, c.parts[0].position.Before())
		}
	}
	return p
}

// deadline returns when the oldest incomplete message expires, or zero if there is none.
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
func (a *assembler) restMayBeUnread(c *chunkAssembly, lastReceiveTime int64) bool {
	return a.cursor.decodedBelow < nextIndex(a.cursor.topic) && lastReceiveTime-c.parts[0].receiveTime < a.link.opts.ChunkTimeout.Milliseconds()
}

// expire dead-letters the chunks of messages that have timed out. Later indexes may be
// dead-lettered already, so each message needs its own producer name to avoid deduplication.
// lastReceiveTime is that of the last decoded entry, in Unix milliseconds.
func (a *assembler) expire(lastReceiveTime int64, now time.Time) {
	for _, c := range a.chunks {
		if c.abandoned || now.Before(c.deadline) {
			continue
		}
		if a.restMayBeUnread(c, lastReceiveTime) {
			c.deadline = now.Add(a.link.opts.ChunkTimeout)
			continue
		}
		c.abandoned = true
		if !a.assignment.Current().Owns(a.shard, c.parts[0].entry.Index, nil, nil) {
			a.mailbox.post(event{kind: chunksDeadLettered, consumer: a.cursor.consumer, chunks: c}) // another shard dead-letters it
			continue
		}
		consumer, letterer := a.cursor.consumer, deadLetterer{stream: a.stream, cursor: a.cursor}
		id := fmt.Sprintf("%s.chunks%s.%s", a.cursorID, a.shard.Suffix(), c.uuid)
		name := route.ProducerName(a.link.opts.EdgeID, a.name.String(), a.cursor.topic.IncarnationID(), id, 0)
		reason := fmt.Sprintf("it is a chunk of a message of which only %d chunks arrived within %v", len(c.parts), a.link.opts.ChunkTimeout)
		var entries [][]byte
		var err error
		for _, part := range c.parts {
			it := part.undecodedItem(part.entry, reason)[0]
			data, problem := letterer.entry(&it, name)
			if problem != nil {
				err = problem
			}
			entries = append(entries, data)
		}
		a.link.wg.Go(func() {
			for _, data := range entries {
				if err == nil {
					err = letterer.writer.Write(a.run, a.link.broker, a.deadLetterTopic, name, data)
				}
			}
			letterer.writer.Close()
			a.mailbox.post(event{kind: chunksDeadLettered, consumer: consumer, chunks: c, err: err})
		})
	}
}

func (r *reader) onChunksDeadLettered(e *event, now time.Time) {
	i := slices.Index(r.assembler.chunks, e.chunks)
	if i < 0 { // the consumer was closed meanwhile
		return
	}
	c := e.chunks
	behind := r.cursor.messagesAfter(c.parts[len(c.parts)-1].entry.Index)
	if c.room.shouldDrop(e.err, behind, r.link.opts.BackoffMax, now) {
		r.cursor.topic.Retention().CountDeadLettersWithoutRoom(int64(len(c.parts)))
	} else if e.err != nil {
		c.abandoned, c.deadline = false, now.Add(r.link.opts.BackoffMax)
		r.reporter.setState(api.Waiting, "failed to dead-letter the chunks of a message: "+e.err.Error())
		return
	}
	r.counters.Update(func(total *api.TopicCounters) { total.DeadLetters += int64(len(c.parts)) })
	r.link.opts.Logger.Warn("dead-lettered an incomplete chunked message", "topic", r.label(),
		"chunks", len(c.parts), "dead_letter_topic", r.deadLetterTopic.String())
	r.assembler.drop(i)
	r.cursor.skipTo(r.assembler.ackLimit(r.lastPosition), now)
}
