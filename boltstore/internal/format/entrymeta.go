package format

import (
	"encoding/binary"
	"fmt"

	"wayside/edge"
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
)

// MaxEntryMetaSize is the maximum size of an entry's encoded metadata, in bytes.
const MaxEntryMetaSize = 256 << 10

// appendEntryMeta writes the fixed fields, and the tagged ones that are set.
func appendEntryMeta(b []byte, f *edge.EntryMetadata) []byte {
	b = binary.AppendUvarint(b, entryFlags(f))
	b = appendBytes(b, f.Producer)
	b = binary.AppendVarint(b, f.SequenceID)
	b = binary.AppendVarint(b, f.HighestSequenceID-f.SequenceID)
	b = binary.AppendUvarint(b, uint64(max(f.Messages, 1)))
	b = binary.AppendUvarint(b, uint64(f.KeyHash))
	b = binary.AppendVarint(b, f.PublishTime)
	b = binary.AppendVarint(b, f.ReceiveTime-f.PublishTime)
	b = binary.AppendVarint(b, f.ReceiveMono)
	b = binary.LittleEndian.AppendUint64(b, f.Boot)
	return appendTagged(b, f)
}

func entryFlags(f *edge.EntryMetadata) uint64 {
	return bit(f.Batch, flagBatch) | bit(f.Encrypted, flagEncrypted) | bit(f.InTxn, flagInTxn) | bit(f.Downlink, flagDownlink) |
		bit(f.Chunk.Sequenced, flagChunkSequenced)
}

func bit(set bool, mask uint64) uint64 {
	if set {
		return mask
	}
	return 0
}

func appendTagged(b []byte, f *edge.EntryMetadata) []byte {
	var field [3*binary.MaxVarintLen64 + 64]byte
	if f.Chunk != (edge.Chunk{}) {
		v := binary.AppendVarint(field[:0], int64(f.Chunk.ID))
		v = binary.AppendVarint(v, int64(f.Chunk.Total))
		b = appendTag(b, tagChunk, append(v, f.Chunk.UUID...))
	}
	if f.Marker != 0 {
		b = appendTag(b, tagMarker, binary.AppendVarint(field[:0], int64(f.Marker)))
	}
	if f.InTxn || f.Txn != (edge.TxnID{}) {
		v := binary.LittleEndian.AppendUint64(field[:0], f.Txn.Most)
		b = appendTag(b, tagTxn, binary.LittleEndian.AppendUint64(v, f.Txn.Least))
	}
	if f.DeliverAt != 0 {
		b = appendTag(b, tagDeliverAt, binary.AppendVarint(field[:0], f.DeliverAt))
	}
	if f.Schema != nil {
		b = appendTag(b, tagSchema, f.Schema)
	}
	if f.Source != nil {
		v := appendPosition(field[:0], f.Source.Position)
		b = appendTag(b, tagSource, binary.AppendUvarint(v, f.Source.Index))
	}
	return b
}

func appendTag(b []byte, tag uint64, value []byte) []byte {
	return appendBytes(binary.AppendUvarint(b, tag), value)
}

// decodeEntryMeta is the inverse of appendEntryMeta. f must be empty. The result does not alias b.
func decodeEntryMeta(f *edge.EntryMetadata, b []byte) error {
	d := decoder{b: b}
	flags := d.uvarint()
	f.Batch = flags&flagBatch != 0
	f.Encrypted, f.InTxn = flags&flagEncrypted != 0, flags&flagInTxn != 0
	f.Downlink, f.Chunk.Sequenced = flags&flagDownlink != 0, flags&flagChunkSequenced != 0
	f.Producer = string(d.bytes())
	f.SequenceID = d.varint()
	f.HighestSequenceID = f.SequenceID + d.varint()
	f.Messages = int32(d.uvarint())
	f.KeyHash = uint16(d.uvarint())
	f.PublishTime = d.varint()
	f.ReceiveTime = f.PublishTime + d.varint()
	f.ReceiveMono = d.varint()
	f.Boot = d.uint64()
	for len(d.b) > 0 {
		d.tagged(f)
	}
	if f.Messages < 1 {
		d.fail()
	}
	if err := d.err(); err != nil {
		return fmt.Errorf("entry metadata: %w", err)
	}
	return nil
}

// tagged reads one tagged field, or skips it if the tag is unknown.
func (d *decoder) tagged(f *edge.EntryMetadata) {
	tag := d.uvarint()
	v := decoder{b: d.bytes()}
	if d.bad {
		return
	}
	switch tag {
	case tagChunk:
		f.Chunk.ID, f.Chunk.Total = int32(v.varint()), int32(v.varint())
		f.Chunk.UUID = string(v.b)
	case tagMarker:
		f.Marker = int32(v.varint())
	case tagTxn:
		f.Txn.Most, f.Txn.Least = v.uint64(), v.uint64()
	case tagDeliverAt:
		f.DeliverAt = v.varint()
	case tagSchema:
		f.Schema = cloneNonNil(v.b)
	case tagSource:
		f.Source = &edge.SourcePosition{Position: v.position(), Index: v.uvarint()}
	}
	if v.bad {
		d.fail()
	}
}

// cloneNonNil returns a non-nil copy of b, because nil means that a field is absent.
func cloneNonNil(b []byte) []byte { return append(make([]byte, 0, len(b)), b...) }
