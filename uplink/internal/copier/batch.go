package copier

import (
	"bytes"
	"fmt"
	"strconv"
	"strings"
	"time"

	"wayside/edge"
	"wayside/edge/clock"
	"wayside/edge/memory"
	"wayside/wire"
	"wayside/wire/pulsarpb"
)

const (
	// MaxBatchedBytes is the size of the largest entry that a copier puts into a batch.
	MaxBatchedBytes = 16 << 10
	// batchBytes bounds the payload of a batch before compression.
	batchBytes = 64 << 10
	// batchMemory is the charge for an open batch: its payload with spare capacity, and its first entry.
	batchMemory = batchBytes*5/4 + MaxBatchedBytes
	// clockRounding is how much the time of the boot can differ between two entries without a clock step, in ms.
	clockRounding = 1

	// resultProperty is the last property of a rule's result in a batch. It holds the receive time, the publish time
	// relative to that, the event time and the producer name, separated by spaces.
	resultProperty = "wayside.result"
	// resultPropertyBytes bounds its encoded size without the producer name.
	resultPropertyBytes = 80
)

// batch collects copies that become one compressed entry. docs/internals/on-disk-format.md describes that entry.
type batch struct {
	first    edge.Message
	last     edge.EntryMetadata
	producer string // the producer name in the originals that are not results of rules, or ""
	copies   int    // the number of entries added
	messages int32
	payload  []byte
	serials  Serials // of the messages in payload

	singleBytes   int64 // the size of the copies as separate entries
	expectedBytes int64 // the estimated size of the entry
	opened        clock.Timestamp
	memory        memory.Charge
}

// isBatchable reports whether a batch can keep all that the forwarder uses of a copy. header is parsed from m.
func isBatchable(m *edge.Message, header *wire.Message) bool {
	meta := &m.Meta
	isDatedByBroker := meta.PublishTime > 0 && meta.PublishTime == meta.ReceiveTime && header.EventTime == 0
	isOneMessage := !header.Batch && !header.IsChunk()
	isReading := isDatedByBroker && isOneMessage && len(header.ProducerName) > 0
	isPlain := header.Compression == pulsarpb.CompressionType_NONE && header.EncryptionKeys == 0 && meta.Schema == nil
	needsOwnHeader := meta.DeliverAt != 0 || header.HasReplicateTo || header.HasReplicatedFrom

	return batchedSize(m) <= MaxBatchedBytes && (isReading || holdsResults(m)) && isPlain && !needsOwnHeader
}

// holdsResults reports whether a rule has published the original of a copy.
func holdsResults(m *edge.Message) bool {
	return m.Meta.Batch && strings.HasPrefix(m.Meta.Producer, edge.RuleProducerPrefix)
}

// batchedSize bounds the bytes that a copy adds to the payload of a batch.
func batchedSize(m *edge.Message) int {
	if holdsResults(m) {
		return len(m.Data) + int(m.Meta.Messages)*(resultPropertyBytes+len(m.Meta.Producer))
	}

	return len(m.Data)
}

// bootTime returns when the machine booted according to the wall clock at the receipt of an entry, in Unix ms.
func bootTime(meta *edge.EntryMetadata) int64 { return meta.ReceiveTime - meta.ReceiveMono }

// accepts reports whether a batchable copy can join b, whose messages must be received within span.
func (b *batch) accepts(m *edge.Message, header *wire.Message, span time.Duration) bool {
	first := &b.first.Meta
	step := bootTime(&m.Meta) - bootTime(first)

	keepsProducer := holdsResults(m) || b.producer == "" || string(header.ProducerName) == b.producer
	hasSameOrigin := keepsProducer && m.Meta.Run == first.Run
	hasSameClock := m.Meta.Boot == first.Boot && max(step, -step) <= clockRounding
	fits := len(b.payload)+batchedSize(m) <= batchBytes && m.Meta.ReceiveTime-first.ReceiveTime < span.Milliseconds()

	return hasSameOrigin && hasSameClock && fits
}

// add adds a batchable copy, whose compressed size is estimated as expected bytes. It keeps no reference to the
// arguments.
func (b *batch) add(m *edge.Message, header *wire.Message, expected int64) {
	serials, _ := SerialsOf(&m.Meta) // copyOf has set them
	if b.copies == 0 {
		b.first = *m
		b.first.Data = bytes.Clone(m.Data)
		b.serials = serials
	}

	if holdsResults(m) {
		b.addResults(&m.Meta, header, serials)
	} else {
		b.addReading(&m.Meta, header, serials)
	}

	b.last = m.Meta
	b.copies++
	b.messages += m.Meta.Messages
	b.singleBytes += int64(len(m.Data))
	b.expectedBytes += expected
}

// addReading adds a message whose only time is that of its receipt. That becomes its event time.
func (b *batch) addReading(meta *edge.EntryMetadata, header *wire.Message, serials Serials) {
	if b.producer == "" {
		b.producer = string(header.ProducerName)
	}

	single, _ := header.AsSingle() // an entry of MaxBatchedBytes cannot have too many properties
	single.EventTime = meta.PublishTime
	b.serials.add(&single, serials.Next(&single))
	b.payload = single.AppendTo(b.payload)
}

// addResults adds the messages of a rule's entry. Each gets the resultProperty and no event time, which tells it from
// a reading whatever properties that has.
func (b *batch) addResults(meta *edge.EntryMetadata, header *wire.Message, serials Serials) {
	var reader wire.BatchReader
	defer reader.Close()

	it, _ := reader.Iterate(header, MaxBatchedBytes) // copyOf has decoded the entry before
	for it.Next() {
		single := it.Message
		value := fmt.Appendf(nil, "%d %d %d %s",
			meta.ReceiveTime, meta.PublishTime-meta.ReceiveTime, single.EventTime, header.ProducerName)

		single.Properties = append(single.Properties, wire.Property{Key: []byte(resultProperty), Value: value})
		single.EventTime = 0
		b.serials.add(&single, serials.Next(&single))
		b.payload = single.AppendTo(b.payload)
	}
}

// entry returns the batch as one entry. A single copy stays as it is.
func (b *batch) entry(newEncoder func() (*wire.ZstdEncoder, error)) (edge.Message, error) {
	if b.copies == 1 {
		return b.first, nil
	}

	encoder, err := newEncoder()
	if err != nil {
		return edge.Message{}, fmt.Errorf("compress a batch: %w", err)
	}

	// The entry has the time of its last message, so that no message expires early.
	meta := b.last
	meta.ReceiveMono = meta.ReceiveTime - bootTime(&b.first.Meta)
	meta.SequenceID = b.first.Meta.SequenceID
	meta.Annotation = b.first.Meta.Annotation
	meta.Messages = b.messages
	meta.Batch = true

	data, err := wire.Build(&pulsarpb.MessageMetadata{
		ProducerName:       &b.producer,
		SequenceId:         new(uint64(meta.SequenceID)),
		PublishTime:        new(uint64(meta.PublishTime)),
		NumMessagesInBatch: &b.messages,
		Compression:        pulsarpb.CompressionType_ZSTD.Enum(),
		UncompressedSize:   new(uint32(len(b.payload))),
	}, encoder.EncodeAll(b.payload, nil))

	return edge.Message{Meta: meta, Data: data}, err
}

// IsBatch reports whether an entry of a queue holds the copies of several entries of the source.
func IsBatch(meta *edge.EntryMetadata) bool { return meta.HighestSequenceID > meta.SequenceID }

// RestoreMessage undoes what a batch does to its message m. It gives meta, which must be a copy of the batch's
// metadata, the publish and receive times of the original. It returns the original's producer name, which is
// batchProducer or points into m.
func RestoreMessage(meta *edge.EntryMetadata, m *wire.SingleMessage, batchProducer []byte) (producer []byte) {
	received := m.EventTime
	published := received
	producer = batchProducer
	m.EventTime = 0

	last := len(m.Properties) - 1
	if isResult := received == 0 && last >= 0; isResult {
		rest := m.Properties[last].Value
		m.Properties = m.Properties[:last]

		received = cutNumber(&rest)
		published = received + cutNumber(&rest)
		m.EventTime = cutNumber(&rest)
		producer = rest
	}

	meta.ReceiveMono = received - bootTime(meta)
	meta.ReceiveTime = received
	meta.PublishTime = published

	return producer
}

// cutNumber removes the first field from the value of a resultProperty, and returns it.
func cutNumber(value *[]byte) int64 {
	field, rest, _ := bytes.Cut(*value, []byte(" "))
	*value = rest
	n, _ := strconv.ParseInt(string(field), 10, 64) // the store's checksums rule out damage

	return n
}
