package uplink

import (
	"encoding/hex"
	"fmt"
	"strconv"

	"google.golang.org/protobuf/proto"

	"wayside/edge/memory"
	"wayside/uplink/internal/dlq"
	"wayside/uplink/internal/local"
	"wayside/uplink/internal/route"
	"wayside/wire"
	"wayside/wire/pulsarpb"
)

// deadLetterer puts messages that the cloud will never take on a local topic, each with its
// reason. It publishes under a name of the source's own with the message's index as
// sequence and deduplication on, so that a crash between parking and the cursor's save
// does not park twice. Only one message of a topic is on its way at a time.
type deadLetterer struct {
	f      *forwarder
	busy   bool // a message is on its way; until then writer is the goroutine's
	writer dlq.Writer
}

// start makes an item durable on the parking topic, in the background.
func (p *deadLetterer) start(it *item) {
	f, seat, name := p.f, p.f.consumer, p.name()
	p.busy = true
	data, err := p.entry(it, name)
	if m := &it.Msg; err == nil && !it.Undecoded && !m.recompress && len(m.payload) > precompressAbove {
		m.payload = data[len(data)-len(m.payload):] // one copy less while the store makes its own
		it.Msg.detach()
	}
	f.up.wg.Go(func() {
		if err == nil {
			err = p.writer.Write(f.run, f.up.broker, f.deadLetterTopic, name, data)
		}
		if err != nil {
			p.writer.Close()
			err = fmt.Errorf("on %s: %w", f.deadLetterTopic, err)
		}
		f.post(event{kind: deadLetterStored, consumer: seat, err: err})
	})
}

// name identifies the source and the birth of its ledger: sequences are indexes in it.
func (p *deadLetterer) name() string {
	return route.ProducerName(p.f.up.opts.EdgeID, p.f.name.String(), p.f.topic.IncarnationID(), p.f.route.Name+".dlq"+p.f.sharder.id.Suffix(), 0)
}

// release gives the producer up, now or when what is on its way has ended.
func (p *deadLetterer) release() {
	if !p.busy {
		p.writer.Close()
	}
}

// entry is what is parked: a message by itself; an entry whole, with its own header if
// a client can still read it, or as the payload of a new one if nobody can.
func (p *deadLetterer) entry(it *item, name string) ([]byte, error) {
	e := it.Msg.entry.entry
	meta := &pulsarpb.MessageMetadata{}
	payload := it.Msg.payload
	switch {
	case !it.Undecoded:
		p.describe(meta, it)
		if it.Msg.recompress { // uncompressed, it might exceed limits.message_size
			encoder, err := p.f.up.pool.ZstdEncoder()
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
	meta.PublishTime = proto.Uint64(uint64(p.f.up.opts.Clock().UnixMilli()))
	meta.Properties = append(meta.Properties, p.reason(it)...)
	memory.MakeRoom(len(payload))
	return wire.Build(meta, payload)
}

// decodable reports whether the header of an entry is valid and small enough to unmarshal.
func decodable(data []byte) bool {
	var m wire.Message
	return m.ParseStored(data) == nil && m.ListItems <= wire.MaxListItems
}

// describe carries a single message's header over, with what it needs to be sent again.
func (p *deadLetterer) describe(meta *pulsarpb.MessageMetadata, it *item) {
	m := &it.Msg
	for key, value := range p.f.sender.properties(it) { // as the cloud would have them
		meta.Properties = append(meta.Properties, local.Property(key, value))
	}
	if len(m.key) > 0 {
		meta.PartitionKey = proto.String(string(m.key))
	}
	meta.OrderingKey = m.orderingKey
	meta.EventTime = proto.Uint64(uint64(p.f.up.eventTime(it)))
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
	if m.schema != nil {
		meta.Properties = append(meta.Properties, local.Property(dlq.PropertyPrefix+"schema", hex.EncodeToString([]byte(it.BatchKey[:schemaVersionBytes]))))
	}
	if m.deliverAt != 0 {
		meta.Properties = append(meta.Properties, local.Property(dlq.PropertyPrefix+"deliver", strconv.FormatInt(m.deliverAt, 10)))
	}
}

// reason tells where the message is from and why it is here.
func (p *deadLetterer) reason(it *item) []*pulsarpb.KeyValue {
	all := []*pulsarpb.KeyValue{
		local.Property(dlq.PropertyPrefix+"reason", it.DeadLetter),
		local.Property(dlq.PropertyPrefix+"topic", p.f.name.String()),
		local.Property(dlq.PropertyPrefix+"target", p.f.planner.Plan.Target),
		local.Property(dlq.PropertyPrefix+"entry", it.Msg.entry.position.String()),
		local.Property(dlq.PropertyPrefix+"index", strconv.FormatUint(it.First, 10)),
		local.Property(dlq.PropertyPrefix+"messages", strconv.FormatUint(it.Last-it.First+1, 10)),
		local.Property(dlq.PropertyPrefix+"route", p.f.route.Name),
	}
	if it.Undecoded {
		all = append(all, local.Property(dlq.PropertyPrefix+"whole", "true"))
	}
	return all
}
