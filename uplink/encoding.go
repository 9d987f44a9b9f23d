package uplink

import (
	"bytes"
	"cmp"
	"fmt"

	"google.golang.org/protobuf/proto"

	"wayside/edge"
	"wayside/edge/memory"
	"wayside/uplink/internal/plan"
	"wayside/uplink/internal/remote"
	"wayside/wire"
	"wayside/wire/pulsarpb"
)

const (
	// largeMessage is the payload size above which a message that was published compressed is
	// forwarded compressed on any route, because the cloud limits the compressed size.
	largeMessage = 256 << 10
	// largeBatchBuffer is the message size above which the producer is closed after the send,
	// because the client never shrinks a producer's batch buffer.
	largeBatchBuffer = 512 << 10
)

// producerConfig is the part of a producer's options that does not affect deduplication.
type producerConfig struct {
	remote.Encoding
	schema remote.Schema // the schema to connect with if the cloud topic requires one, or nil
	small  bool          // its send queue holds smallProducerMessages
}

// suits reports whether the open producer can send an item.
func (se *sender) suits(it *item) bool {
	c := &se.config
	if c.small && !se.fitsSmallQueue() {
		return false
	}
	return c.Encoding == it.Msg.encoding && (c.schema == nil || it.Msg.schema != nil)
}

// fitsSmallQueue reports whether the whole window fits into a small producer. The client would
// otherwise block a send until earlier ones are confirmed, or enlarge its batch buffer permanently.
func (se *sender) fitsSmallQueue() bool {
	w := &se.planner.Window
	return len(w.All()) <= smallProducerMessages && w.Bytes <= smallProducerBytes/2
}

// configure chooses the configuration of the next producer for the first unsent message.
func (se *sender) configure(small bool) producerConfig {
	c := producerConfig{small: small}
	if rest := se.planner.Window.Unsent(); len(rest) > 0 {
		c.Encoding = rest[0].Msg.encoding
		if se.schemaRequired || schemaFile(rest[0].Msg.schema) != "" {
			c.schema = rest[0].Msg.schema
		}
	}
	se.config = c
	c.Compression = cmp.Or(c.Compression, remote.Codec(se.route.Compression))
	return c
}

// storedFormat returns the header fields that describe a payload which is kept as stored:
// compressed, encrypted, or both.
func storedFormat(meta *pulsarpb.MessageMetadata) *pulsarpb.MessageMetadata {
	return &pulsarpb.MessageMetadata{
		Compression: meta.Compression, UncompressedSize: meta.UncompressedSize, NumMessagesInBatch: meta.NumMessagesInBatch,
		EncryptionKeys: meta.EncryptionKeys, EncryptionParam: meta.EncryptionParam, EncryptionAlgo: meta.EncryptionAlgo,
	}
}

// storedItem returns the item for an entry of one message whose payload stays as stored. It is
// dead-lettered if reason is not empty.
func (r *reader) storedItem(ref *entryRef, e *edge.Entry, m *wire.Message, reason string) []item {
	var meta pulsarpb.MessageMetadata
	s, err := m.AsSingle()
	if err == nil {
		err = proto.Unmarshal(m.Metadata, &meta)
	}
	if err != nil {
		return ref.undecodedItem(e, "its metadata is malformed: "+err.Error())
	}
	items := []item{{DeadLetter: reason, Msg: message{entry: ref, format: storedFormat(&meta)}}}
	r.fill(&items[0], e, &s)
	return items
}

// encryptedItem returns the item for an end-to-end encrypted entry.
func (r *reader) encryptedItem(ref *entryRef, e *edge.Entry, m *wire.Message) []item {
	const limitation = "; the official client cannot forward that"
	needsSingle := e.Meta.DeliverAt > 0 || m.HasReplicateTo
	plainBatchOfOne := m.NumMessages == 1 && m.Compression == 0 && !needsSingle
	switch {
	case e.Meta.Chunk.IsChunk():
		return ref.undecodedItem(e, "it is a chunk of an encrypted message"+limitation)
	case m.Batch && !plainBatchOfOne:
		return ref.undecodedItem(e, "it is an encrypted batch"+limitation+", so disable batching in the producer")
	case pulsarpb.CompressionType_name[int32(m.Compression)] == "":
		return ref.undecodedItem(e, fmt.Sprintf("its compression type %d is unknown", m.Compression))
	case r.exceedsMemory(m):
		return r.storedItem(ref, e, m, r.memoryReason(m))
	}
	return r.storedItem(ref, e, m, "")
}

// encrypted reports whether the payload of m is ciphertext.
func (m *message) encrypted() bool { return len(m.format.GetEncryptionKeys()) > 0 }

// precompressAbove is the payload size above which the uplink compresses a message itself. The
// official client compresses into a buffer that grows by appending and copies the result twice,
// which allocates about seven times the size of an incompressible message.
const precompressAbove = 1 << 20

// precompress replaces the payload of a large single that is forwarded compressed by its zstd
// form, so that the decompressed copy can be freed. Sends and dead letters use that form as it is.
// stored is the entry's payload if that is a zstd frame of this message alone, and nil otherwise.
// sizeHint is the expected compressed size in bytes.
func (l *link) precompress(it *item, stored []byte, sizeHint int) {
	m := &it.Msg
	if !m.recompress || it.BatchOfOne || len(m.payload) <= precompressAbove {
		return
	}
	if stored == nil {
		encoder, err := l.pool.ZstdEncoder()
		if err != nil {
			return // the client compresses it
		}
		size := encoder.MaxEncodedSize(min(sizeHint, len(m.payload)))
		memory.MakeRoom(size)
		stored = encoder.EncodeAll(m.payload, make([]byte, 0, size))
	}
	m.sum = plan.NewFingerprint(string(m.key), m.payload, 0).Sum
	m.format = &pulsarpb.MessageMetadata{Compression: pulsarpb.CompressionType_ZSTD.Enum(), UncompressedSize: proto.Uint32(uint32(len(m.payload)))}
	m.payload, m.recompress, m.precompressed = stored, false, true
	it.Msg.encoding = remote.Encoding{Compression: remote.CodecZstd, Precompressed: true}
	it.Msg.detach()
}

// detach copies the key and the properties of a message whose payload was replaced, so that they
// do not keep the stored or the decompressed entry in memory.
func (m *message) detach() {
	m.key, m.orderingKey = bytes.Clone(m.key), bytes.Clone(m.orderingKey)
	for i := range m.properties {
		p := &m.properties[i]
		p.Key, p.Value = bytes.Clone(p.Key), bytes.Clone(p.Value)
	}
}
