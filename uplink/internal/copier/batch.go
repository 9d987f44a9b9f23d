package copier

import (
	"bytes"
	"fmt"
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
)

// batch collects copies that become one compressed entry. docs/internals/on-disk-format.md describes that entry.
type batch struct {
	first    edge.Message
	last     edge.EntryMetadata
	producer string // the producer name in the originals
	messages int32
	payload  []byte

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
	isPlain := header.Compression == pulsarpb.CompressionType_NONE && header.EncryptionKeys == 0 && meta.Schema == nil
	needsOwnHeader := meta.DeliverAt != 0 || header.HasReplicateTo || header.HasReplicatedFrom

	return len(m.Data) <= MaxBatchedBytes && isDatedByBroker && isOneMessage && isPlain && !needsOwnHeader
}

// bootTime returns when the machine booted according to the wall clock at the receipt of an entry, in Unix ms.
func bootTime(meta *edge.EntryMetadata) int64 { return meta.ReceiveTime - meta.ReceiveMono }

// accepts reports whether a batchable copy can join b, whose messages must be received within span.
func (b *batch) accepts(m *edge.Message, header *wire.Message, span time.Duration) bool {
	first := &b.first.Meta
	step := bootTime(&m.Meta) - bootTime(first)

	hasSameOrigin := string(header.ProducerName) == b.producer && m.Meta.Run == first.Run
	hasSameClock := m.Meta.Boot == first.Boot && max(step, -step) <= clockRounding
	fits := len(b.payload)+len(m.Data) <= batchBytes && m.Meta.ReceiveTime-first.ReceiveTime < span.Milliseconds()

	return hasSameOrigin && hasSameClock && fits
}

// add adds a batchable copy, whose compressed size is estimated as expected bytes. It keeps no reference to the
// arguments.
func (b *batch) add(m *edge.Message, header *wire.Message, expected int64) {
	if b.messages == 0 {
		b.first = *m
		b.first.Data = bytes.Clone(m.Data)
		b.producer = string(header.ProducerName)
	}

	single, _ := header.AsSingle() // an entry of MaxBatchedBytes cannot have too many properties
	single.EventTime = m.Meta.PublishTime
	b.payload = single.AppendTo(b.payload)

	b.last = m.Meta
	b.messages++
	b.singleBytes += int64(len(m.Data))
	b.expectedBytes += expected
}

// entry returns the batch as one entry. A single copy stays as it is.
func (b *batch) entry(newEncoder func() (*wire.ZstdEncoder, error)) (edge.Message, error) {
	if b.messages == 1 {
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

// RestoreTimes undoes what a batch does to the times of its message m. It removes the event time of m, and gives
// meta, which must be a copy of the batch's metadata, the publish and receive times of the original.
func RestoreTimes(meta *edge.EntryMetadata, m *wire.SingleMessage) {
	meta.ReceiveMono = m.EventTime - bootTime(meta)
	meta.ReceiveTime = m.EventTime
	meta.PublishTime = m.EventTime
	m.EventTime = 0
}
