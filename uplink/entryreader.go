package uplink

import (
	"context"
	"sync"

	"wayside/edge/memory"
	"wayside/wire"
	"wayside/wire/pulsarpb"
)

// entryReader reads and decompresses cloud entries within the broker's memory limit. It is safe
// for concurrent use.
type entryReader struct {
	memory         *memory.Limiter
	unpacker       *wire.Unpacker
	maxMessageSize int
	decompressMu   sync.Mutex // held while an entry is decompressed in memory
}

// newEntryReader returns a reader that accepts at least messages of maxMessageSize bytes.
func newEntryReader(limiter *memory.Limiter, unpacker *wire.Unpacker, maxMessageSize int) *entryReader {
	return &entryReader{memory: limiter, unpacker: unpacker, maxMessageSize: maxMessageSize}
}

// truncatedEntrySize is how many bytes are read of an entry that exceeds maxEntrySize.
const truncatedEntrySize = 4 << 10

// read reads the entry that follows a MESSAGE. It first waits for memory, as a local
// publisher does, so TCP backpressure bounds memory whatever the cloud sends. The caller
// releases the grant.
func (r *entryReader) read(ctx context.Context, conn *brokerConn) ([]byte, memory.Lease, error) {
	size := conn.reader.Left()
	if size > r.maxEntrySize() {
		size = truncatedEntrySize
	}
	grant, err := r.memory.Acquire(ctx, memory.PoolPublish, int64(size))
	if err != nil {
		return nil, memory.Lease{}, err
	}
	data := make([]byte, size)
	if err = conn.reader.ReadBody(data); err == nil {
		err = conn.reader.Skip()
	}
	if err != nil {
		grant.Release()
		return nil, memory.Lease{}, err
	}
	return data, grant, nil
}

// maxEntrySize is the size in bytes of the largest cloud entry that is read into memory.
func (r *entryReader) maxEntrySize() int {
	return max(wire.MaxFrame(r.maxMessageSize), r.publishMemory()/4*3)
}

// maxUncompressedSize is the size in bytes of the largest payload that is decompressed.
func (r *entryReader) maxUncompressedSize() int { return max(r.maxMessageSize, r.publishMemory()) }

func (r *entryReader) publishMemory() int {
	_, limit := r.memory.Usage(memory.PoolPublish)
	return int(min(limit, 1<<30))
}

// open calls visit for each message of an entry, as wire.Unpacker.Open does. One
// entry at a time is decompressed in the whole uplink, and its size is charged to the
// uplink's memory share even if that is used up.
func (r *entryReader) open(m *wire.Message, visit func(wire.Single) error) error {
	limit := max(r.maxUncompressedSize(), len(m.Payload))
	if m.Compression != pulsarpb.CompressionType_NONE && int64(m.UncompressedSize) <= int64(limit) {
		r.decompressMu.Lock()
		defer r.decompressMu.Unlock()
		defer r.memory.ForceAcquire(memory.PoolUplink, int64(m.UncompressedSize)).Release()
	}
	return r.unpacker.Open(m, limit, visit)
}
