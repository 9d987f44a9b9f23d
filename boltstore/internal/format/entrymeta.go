package format

import (
	"encoding/binary"
	"fmt"

	"wayside/edge"
	"wayside/edge/varint"
)

// Flags in the first field of encoded entry metadata.
const (
	flagBatch = 1 << iota
	flagEncrypted
	flagInTxn
	flagDownlink
	flagChunkSequenced
)

// Tags of the optional fields. A new field gets a new tag; readers skip unknown tags.
const (
	tagChunk = iota + 1
	tagMarker
	tagTxn
	tagDeliverAt
	tagSchema
	tagSource
	tagAnnotation
	tagRun
)

// MaxEntryMetaSize is the maximum size of an entry's encoded metadata, in bytes.
const MaxEntryMetaSize = 256 << 10

// appendEntryMeta writes the fixed fields, and the tagged ones that are set.
func appendEntryMeta(b []byte, meta *edge.EntryMetadata) []byte {
	b = binary.AppendUvarint(b, entryFlags(meta))
	b = varint.AppendBytes(b, meta.Producer)
	b = binary.AppendVarint(b, meta.SequenceID)
	b = binary.AppendVarint(b, meta.HighestSequenceID-meta.SequenceID)
	b = binary.AppendUvarint(b, uint64(max(meta.Messages, 1)))
	b = binary.AppendUvarint(b, uint64(meta.KeyHash))
	b = binary.AppendVarint(b, meta.PublishTime)
	b = binary.AppendVarint(b, meta.ReceiveTime-meta.PublishTime)
	b = binary.AppendVarint(b, meta.ReceiveMono)
	b = binary.LittleEndian.AppendUint64(b, meta.Boot)

	return appendTagged(b, meta)
}

func entryFlags(meta *edge.EntryMetadata) uint64 {
	return bit(meta.Batch, flagBatch) | bit(meta.Encrypted, flagEncrypted) | bit(meta.InTxn,
		flagInTxn) | bit(meta.Downlink, flagDownlink) |
		bit(meta.Chunk.Sequenced, flagChunkSequenced)
}

func bit(set bool, mask uint64) uint64 {
	if set {
		return mask
	}

	return 0
}

func appendTagged(b []byte, meta *edge.EntryMetadata) []byte {
	var field [3*binary.MaxVarintLen64 + 64]byte
	if meta.Chunk != (edge.Chunk{}) {
		v := binary.AppendVarint(field[:0], int64(meta.Chunk.ID))
		v = binary.AppendVarint(v, int64(meta.Chunk.Total))
		b = appendTag(b, tagChunk, append(v, meta.Chunk.UUID...))
	}

	if meta.Marker != 0 {
		b = appendTag(b, tagMarker, binary.AppendVarint(field[:0], int64(meta.Marker)))
	}

	if meta.InTxn || meta.Txn != (edge.TxnID{}) {
		v := binary.LittleEndian.AppendUint64(field[:0], meta.Txn.Most)
		b = appendTag(b, tagTxn, binary.LittleEndian.AppendUint64(v, meta.Txn.Least))
	}

	if meta.DeliverAt != 0 {
		b = appendTag(b, tagDeliverAt, binary.AppendVarint(field[:0], meta.DeliverAt))
	}

	if meta.Schema != nil {
		b = appendTag(b, tagSchema, meta.Schema)
	}

	if meta.Source != nil {
		v := appendPosition(field[:0], meta.Source.Position)
		b = appendTag(b, tagSource, binary.AppendUvarint(v, meta.Source.Index))
	}

	if len(meta.Annotation) > 0 {
		b = appendTag(b, tagAnnotation, meta.Annotation)
	}

	if meta.Run != 0 {
		b = appendTag(b, tagRun, binary.LittleEndian.AppendUint64(field[:0], meta.Run))
	}

	return b
}

func appendTag(b []byte, tag uint64, value []byte) []byte {
	return varint.AppendBytes(binary.AppendUvarint(b, tag), value)
}

// decodeEntryMeta is the inverse of appendEntryMeta. meta must be empty. The result does not alias b.
func decodeEntryMeta(meta *edge.EntryMetadata, b []byte) error {
	d := newDecoder(b)
	flags := d.Uint()
	meta.Batch = flags&flagBatch != 0
	meta.Encrypted = flags&flagEncrypted != 0
	meta.InTxn = flags&flagInTxn != 0
	meta.Downlink = flags&flagDownlink != 0
	meta.Chunk.Sequenced = flags&flagChunkSequenced != 0
	meta.Producer = string(d.bytes())
	meta.SequenceID = d.Int()
	meta.HighestSequenceID = meta.SequenceID + d.Int()
	meta.Messages = int32(d.Uint())
	meta.KeyHash = uint16(d.Uint())
	meta.PublishTime = d.Int()
	meta.ReceiveTime = meta.PublishTime + d.Int()
	meta.ReceiveMono = d.Int()
	meta.Boot = d.Fixed64()
	for len(d.Rest) > 0 {
		d.tagged(meta)
	}

	if meta.Messages < 1 {
		d.Fail()
	}

	if err := d.err(); err != nil {
		return fmt.Errorf("entry metadata: %w", err)
	}

	return nil
}

// tagged reads one tagged field, or skips it if the tag is unknown.
func (d *decoder) tagged(meta *edge.EntryMetadata) {
	tag := d.Uint()
	v := newDecoder(d.bytes())
	if d.Failed() {
		return
	}

	switch tag {
	case tagChunk:
		meta.Chunk.ID = int32(v.Int())
		meta.Chunk.Total = int32(v.Int())
		meta.Chunk.UUID = string(v.Rest)
	case tagMarker:
		meta.Marker = int32(v.Int())
	case tagTxn:
		meta.Txn.Most = v.Fixed64()
		meta.Txn.Least = v.Fixed64()
	case tagDeliverAt:
		meta.DeliverAt = v.Int()
	case tagSchema:
		meta.Schema = cloneNonNil(v.Rest)
	case tagSource:
		meta.Source = &edge.SourcePosition{Position: v.position(), Index: v.Uint()}
	case tagAnnotation:
		meta.Annotation = append([]byte(nil), v.Rest...) // an empty one is the same as none
	case tagRun:
		meta.Run = v.Fixed64()
	}

	if v.Failed() {
		d.Fail()
	}
}

// cloneNonNil returns a non-nil copy of b, because nil means that a field is absent.
func cloneNonNil(b []byte) []byte { return append(make([]byte, 0, len(b)), b...) }
