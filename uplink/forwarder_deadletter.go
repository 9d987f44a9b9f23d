package uplink

import (
	"encoding/hex"
	"fmt"
	"strconv"
	"time"

	"google.golang.org/protobuf/proto"

	"wayside/edge"
	"wayside/edge/memory"
	"wayside/uplink/internal/dlq"
	"wayside/uplink/internal/local"
	"wayside/uplink/internal/route"
	"wayside/wire"
	"wayside/wire/pulsarpb"
)

// deadLetterer writes undeliverable messages to the local dead letter topic, one at a time. It uses
// a producer name derived from the source topic, and the message's index as the sequence ID.
// Deduplication therefore prevents a second copy after a crash between the write and the cursor
// update.
type deadLetterer struct {
	*stream
	cursor *cursor

	busy   bool // a write is in progress, and its goroutine owns writer
	writer dlq.Writer
	room   roomWait
}

// deadLetterPatience is how long a route waits for room for a dead letter. A disk that is full for less drops none.
const deadLetterPatience = 30 * time.Second

// roomWait decides when to drop a dead letter for which the store has no room. The route cannot wait for good,
// because only its own progress may free space.
type roomWait struct {
	since, lastRefusal time.Time
	dropped            uint64 // since the wait began
}

// shouldDrop reports whether to drop a dead letter whose write has returned err. behind is the number of messages
// that wait for it, and maxRetryDelay the longest time between two attempts. After a tenth of those messages is
// dropped, the route waits again, so that the store can reuse their space.
func (w *roomWait) shouldDrop(err error, behind uint64, maxRetryDelay time.Duration, now time.Time) bool {
	if behind == 0 || !edge.IsAny(err, edge.ErrStoreFull, edge.ErrQuotaHold, edge.ErrQuotaFail) {
		*w = roomWait{}
		return false
	}
	if now.Sub(w.lastRefusal) > deadLetterPatience+2*maxRetryDelay || w.dropped > behind/10 {
		*w = roomWait{since: now}
	}
	w.lastRefusal = now
	if now.Sub(w.since) < deadLetterPatience {
		return false
	}
	w.dropped++
	return true
}

// messagesAfter returns the number of the topic's messages after the one with the given index.
func (c *cursor) messagesAfter(index uint64) uint64 {
	return max(nextIndex(c.topic), index+1) - index - 1
}

// start writes an item to the dead letter topic in the background, and posts deadLetterStored.
func (d *deadLetterer) start(it *item) {
	consumer, name := d.cursor.consumer, d.producerName()
	d.busy = true
	data, err := d.entry(it, name)
	m := &it.Msg
	endsWithPayload := err == nil && !it.Undecoded && !m.recompress
	if endsWithPayload && len(m.payload) > precompressAbove {
		m.payload = data[len(data)-len(m.payload):] // free the original while the store makes its copy
		it.Msg.detach()
	}
	d.link.wg.Go(func() {
		if err == nil {
			err = d.writer.Write(d.run, d.link.broker, d.deadLetterTopic, name, data)
		}
		if err != nil {
			d.writer.Close()
			err = fmt.Errorf("write to %s: %w", d.deadLetterTopic, err)
		}
		d.mailbox.post(event{kind: deadLetterStored, consumer: consumer, err: err})
	})
}

// producerName returns the producer name. It identifies the topic incarnation whose indexes are the
// sequence IDs.
func (d *deadLetterer) producerName() string {
	return route.ProducerName(d.link.opts.EdgeID, d.name.String(), d.cursor.topic.IncarnationID(), d.cursorID+".dlq"+d.shard.Suffix(), 0)
}

// release closes the writer, unless a write is in progress.
func (d *deadLetterer) release() {
	if !d.busy {
		d.writer.Close()
	}
}

// entry encodes the dead letter for an item. A decoded message is stored by itself. An undecoded
// entry keeps its header if it is a readable chunk or encrypted message, and otherwise becomes the
// payload of a new entry.
func (d *deadLetterer) entry(it *item, name string) ([]byte, error) {
	e := it.Msg.entry.entry
	meta := &pulsarpb.MessageMetadata{}
	payload := it.Msg.payload
	switch {
	case !it.Undecoded:
		d.describe(meta, it)
		if it.Msg.recompress { // uncompressed, it might exceed limits.message_size
			encoder, err := d.link.pool.ZstdEncoder()
			if err != nil {
				return nil, err
			}
			meta.Compression, meta.UncompressedSize = pulsarpb.CompressionType_ZSTD.Enum(), proto.Uint32(uint32(len(payload)))
			payload = encoder.EncodeAll(payload, make([]byte, 0, encoder.MaxEncodedSize(len(payload))))
		}
	case (e.Meta.Encrypted || e.Meta.Chunk.IsChunk()) && decodable(e.Data):
		m, err := wire.ParseMessage(e.Data)
		if err != nil {
			return nil, err
		}
		if err := proto.Unmarshal(m.Metadata, meta); err != nil {
			return nil, err
		}
		payload = m.Payload
		meta.HighestSequenceId = nil
	default:
		payload = e.Data
	}
	meta.ProducerName = proto.String(name)
	meta.SequenceId = proto.Uint64(it.First)
	meta.PublishTime = proto.Uint64(uint64(d.link.opts.Clock().UnixMilli()))
	meta.Properties = append(meta.Properties, d.reason(it)...)
	memory.MakeRoom(len(payload))
	return wire.Build(meta, payload)
}

// decodable reports whether the header of an entry is valid and small enough to unmarshal.
func decodable(data []byte) bool {
	var m wire.Message
	return m.ParseStored(data) == nil && m.ListItems <= wire.MaxListItems
}

// describe copies to meta the fields that are needed to retry a decoded message.
func (d *deadLetterer) describe(meta *pulsarpb.MessageMetadata, it *item) {
	m := &it.Msg
	for key, value := range d.properties(it, d.cursor.incarnation) { // The cloud would get the same ones.
		meta.Properties = append(meta.Properties, local.Property(key, value))
	}
	if len(m.key) > 0 {
		meta.PartitionKey = proto.String(string(m.key))
	}
	meta.OrderingKey = m.orderingKey
	meta.EventTime = proto.Uint64(uint64(d.link.eventTime(it)))
	meta.ReplicateTo = m.replicateTo
	if m.null {
		meta.NullValue = proto.Bool(true)
	}
	if m.altered.has(AlteredBinaryKey) {
		meta.PartitionKeyB64Encoded = proto.Bool(true)
	}
	if m.format != nil {
		proto.Merge(meta, m.format)
	}
	if m.schema != nil && schemaFile(m.schema) == "" {
		meta.Properties = append(meta.Properties, local.Property(dlq.PropertyPrefix+"schema", hex.EncodeToString([]byte(it.BatchKey[:schemaVersionBytes]))))
	}
	if m.deliverAt != 0 {
		meta.Properties = append(meta.Properties, local.Property(dlq.PropertyPrefix+"deliver", strconv.FormatInt(m.deliverAt, 10)))
	}
}

// reason returns the properties that record the message's origin and why it was dead-lettered.
func (d *deadLetterer) reason(it *item) []*pulsarpb.KeyValue {
	source := route.SourceOf(d.name)
	if it.Msg.schema != nil { // a retry looks it up by this name
		source = d.name.Source()
	}
	all := []*pulsarpb.KeyValue{
		local.Property(dlq.PropertyPrefix+"reason", it.DeadLetter),
		local.Property(dlq.PropertyPrefix+"topic", source.String()),
		local.Property(dlq.PropertyPrefix+"target", d.cursor.planner.Plan.Target),
		local.Property(dlq.PropertyPrefix+"entry", it.Msg.entry.position.String()),
		local.Property(dlq.PropertyPrefix+"index", strconv.FormatUint(it.First, 10)),
		local.Property(dlq.PropertyPrefix+"messages", strconv.FormatUint(it.Last-it.First+1, 10)),
		local.Property(dlq.PropertyPrefix+"route", d.route.Name),
	}
	if it.Undecoded {
		all = append(all, local.Property(dlq.PropertyPrefix+"whole", "true"))
	}
	return all
}
