package kafka

import (
	"bufio"
	"context"
	"encoding/binary"
	"io"
)

// The response to Fetch is encoded here and not by kmsg, which needs all records in memory twice.

// A response is written through a buffer of fetchBufferBytes, or of smallResponse if memory is full.
// That buffer is all that a client keeps by not reading.
const fetchBufferBytes = 16 << 10

// write writes the frame of the response.
func (f *fetch) write(ctx context.Context, w io.Writer, correlationID int32) error {
	size := 0
	_ = f.encode(correlationID, func(fields []byte, p *fetchPartition) error { // cannot fail
		size += len(fields) + p.bytes
		return nil
	})
	buffer := min(4+size, fetchBufferBytes)
	if buffer > smallResponse && f.charge.TrySet(f.charge.Bytes()+int64(buffer)) != nil {
		buffer = smallResponse
	}

	out := bufio.NewWriterSize(w, buffer)
	_, _ = out.Write(binary.BigEndian.AppendUint32(nil, uint32(size))) // the next call reports an error
	err := f.encode(correlationID, func(fields []byte, p *fetchPartition) error {
		if _, err := out.Write(fields); err != nil {
			return err
		}

		return f.writeRecords(ctx, out, p)
	})
	if err != nil {
		return err
	}

	f.records.release()

	return out.Flush()
}

// writeRecords copies the records through out's buffer, so that a blocked write does not refer to them.
func (f *fetch) writeRecords(ctx context.Context, out *bufio.Writer, p *fetchPartition) error {
	for i := range p.segments {
		s := &p.segments[i]
		for at := 0; at < s.size; {
			if out.Available() == 0 {
				if err := out.Flush(); err != nil {
					return err
				}
			}

			free := out.AvailableBuffer()[:out.Available()]
			n, err := f.records.copyAt(ctx, free, p.index, s, at)
			if err == nil {
				_, err = out.Write(free[:n])
			}

			if err != nil {
				return err
			}

			at += n
		}
	}

	return nil
}

// encode passes the frame without its size to emit, in parts: fields, followed by the records of p.
func (f *fetch) encode(correlationID int32, emit func(fields []byte, p *fetchPartition) error) error {
	e := fieldEncoder{flexible: f.version >= 12}
	e.int32(correlationID)
	e.noTags()
	if f.version >= 1 {
		e.int32(0) // throttle_time_ms
	}

	if f.version >= 7 {
		e.int16(f.code)
		e.int32(0) // session_id
	}

	topics := 0
	for rest := f.partitions; len(rest) > 0; rest = rest[sameTopic(rest):] {
		topics++
	}

	e.length(topics)

	for rest := f.partitions; len(rest) > 0; {
		n := sameTopic(rest)
		e.string(rest[0].topic)
		e.length(n)

		for i := range n {
			f.encodePartition(&e, &rest[i])
			if err := emit(e.buf, &rest[i]); err != nil {
				return err
			}

			e.buf = e.buf[:0]
			e.noTags()
		}

		e.noTags()
		rest = rest[n:]
	}

	e.noTags()

	return emit(e.buf, &fetchPartition{})
}

// sameTopic returns the number of leading partitions that belong to one topic.
func sameTopic(partitions []fetchPartition) (n int) {
	for n < len(partitions) && partitions[n].topic == partitions[0].topic {
		n++
	}

	return n
}

// encodePartition encodes the fields of a partition up to the length of its records.
func (f *fetch) encodePartition(e *fieldEncoder, p *fetchPartition) {
	first := int64(p.bounds.First)
	end := int64(p.bounds.Readable)
	if p.code != errNone {
		first = -1
		end = -1
	}

	e.int32(p.partition)
	e.int16(p.code)
	e.int64(end) // high_watermark
	if f.version >= minFetchVersion {
		e.int64(end) // last_stable_offset
		if f.version >= 5 {
			e.int64(first)
		}

		e.length(0) // aborted_transactions
	}

	if f.version >= 11 {
		e.int32(-1) // preferred_read_replica
	}

	e.length(p.bytes) // never null, which librdkafka cannot parse
}

// fieldEncoder appends the primitive types of Kafka's protocol guide to buf. Flexible versions
// (KIP-482) have compact lengths and tagged fields.
type fieldEncoder struct {
	buf      []byte
	flexible bool
}

func (e *fieldEncoder) int16(v int16) { e.buf = binary.BigEndian.AppendUint16(e.buf, uint16(v)) }

func (e *fieldEncoder) int32(v int32) { e.buf = binary.BigEndian.AppendUint32(e.buf, uint32(v)) }

func (e *fieldEncoder) int64(v int64) { e.buf = binary.BigEndian.AppendUint64(e.buf, uint64(v)) }

// length encodes the length of an array or of bytes.
func (e *fieldEncoder) length(n int) {
	if e.flexible {
		e.buf = binary.AppendUvarint(e.buf, uint64(n)+1)
	} else {
		e.int32(int32(n))
	}
}

func (e *fieldEncoder) string(s string) {
	if e.flexible {
		e.length(len(s))
	} else {
		e.int16(int16(len(s)))
	}

	e.buf = append(e.buf, s...)
}

func (e *fieldEncoder) noTags() {
	if e.flexible {
		e.buf = append(e.buf, 0)
	}
}
