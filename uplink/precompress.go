package uplink

import (
	"bytes"

	"google.golang.org/protobuf/proto"

	"wayside/edge/memory"
	"wayside/uplink/internal/plan"
	"wayside/uplink/internal/remote"
	"wayside/wire/pulsarpb"
)

// precompressAbove is the payload size above which the uplink compresses a message itself. The
// official client compresses into a buffer that grows by appending and copies the result twice,
// which allocates about seven times the size of an incompressible message.
const precompressAbove = 1 << 20

// precompress replaces the payload of a large single that is forwarded compressed by its zstd
// form, so that the decompressed copy can be freed. Sends and dead letters use that form as it is.
// stored is the entry's payload if that is a zstd frame of this message alone, and nil otherwise.
// sizeHint is the expected compressed size in bytes.
func (r *reader) precompress(it *item, stored []byte, sizeHint int) {
	m := &it.Msg
	if !m.recompress || it.BatchOfOne || len(m.payload) <= precompressAbove {
		return
	}
	if stored == nil {
		encoder, err := r.f.up.pool.ZstdEncoder()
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
