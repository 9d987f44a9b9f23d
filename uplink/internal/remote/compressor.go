package remote

import (
	"context"
	"reflect"
	"sync"
	"sync/atomic"

	"github.com/apache/pulsar-client-go/pulsar"

	"wayside/wire"
)

// sharedCompressor makes all producers share one compressor. The official client allocates one per
// producer: 3 MB per core for zstd, an unused zstd decoder, and an unused 1 MiB table for lz4. It has no
// option for sharing, so the private fields of each new producer are replaced. If those differ from v0.21.0,
// they are left unchanged, which only costs memory and fails a test of memory use per topic.
type sharedCompressor struct {
	encoder  func() (*wire.ZstdEncoder, error)
	decoder  atomic.Pointer[wire.ZstdDecoder] // already closed; a producer only ever closes its decoder
	lz4Slots chan struct{}                    // bounds the lz4 producers being opened, which still hold their tables
}

const (
	zstdWindow    = 256 << 10 // bytes; larger than a batch
	maxOpeningLZ4 = 8
)

func newSharedCompressor() *sharedCompressor {
	return &sharedCompressor{lz4Slots: make(chan struct{}, maxOpeningLZ4), encoder: sync.OnceValues(func() (*wire.ZstdEncoder, error) {
		return wire.NewZstdEncoder(zstdWindow)
	})}
}

// acquire blocks until another producer may be created. The caller must call release afterward.
func (sc *sharedCompressor) acquire(ctx context.Context, codec Codec) (release func(), err error) {
	if codec != codecLZ4 {
		return func() {}, nil
	}
	select {
	case sc.lz4Slots <- struct{}{}:
		return func() { <-sc.lz4Slots }, nil
	case <-ctx.Done():
		return nil, ctx.Err()
	}
}

// create calls Client.CreateProducer and makes the producer use the shared compressor. It also frees what
// the client allocates for every producer and most never use, including the goroutine that discovers partitions.
func (sc *sharedCompressor) create(c pulsar.Client, o pulsar.ProducerOptions) (pulsar.Producer, error) {
	p, err := c.CreateProducer(o)
	if err != nil {
		return nil, err
	}
	if stop := privateField[func()](p, "stopDiscovery"); stop != nil {
		(*stop)()
		*stop = func() {}
	}
	for _, part := range partitionProducers(p) {
		if buffer := privateField[[]byte](part, "batchBuilder", "buffer", "data"); buffer != nil {
			*buffer = nil // it grows with the first batch
		}
		sc.share(part, "compressionProvider")
		sc.share(part, "batchBuilder", "compressionProvider")
	}
	return p, nil
}

// partitionProducers returns the client's internal producers behind p, one per partition.
func partitionProducers(p pulsar.Producer) []pulsar.Producer {
	all := privateField[atomic.Value](p, "producers")
	if all == nil {
		return nil
	}
	partitions, _ := all.Load().([]pulsar.Producer)
	return partitions
}

// share replaces the buffers of a compressor that has not been used yet. The producer will close
// the shared encoder, which has no effect because it is not used for streaming.
func (sc *sharedCompressor) share(p pulsar.Producer, path ...string) {
	if table := privateField[[]int](p, append(path, "hashTable")...); table != nil {
		*table = nil
	}
	if own := privateField[*wire.ZstdDecoder](p, append(path, "decoder")...); own != nil {
		(*own).Close()
		sc.decoder.CompareAndSwap(nil, *own)
		*own = sc.decoder.Load()
	}
	if own := privateField[*wire.ZstdEncoder](p, append(path, "encoder")...); own != nil {
		if shared, err := sc.encoder(); err == nil {
			*own = shared
		}
	}
}

// privateField returns a pointer to the nested field at path, or nil if there is no such field of
// type T.
func privateField[T any](owner any, path ...string) *T {
	v := reflect.ValueOf(owner)
	for _, name := range path {
		for v.Kind() == reflect.Pointer || v.Kind() == reflect.Interface {
			v = v.Elem()
		}
		if v.Kind() != reflect.Struct {
			return nil
		}
		v = v.FieldByName(name)
	}
	if !v.CanAddr() || v.Type() != reflect.TypeFor[T]() {
		return nil
	}
	return (*T)(v.Addr().UnsafePointer())
}
