package remote

import (
	"context"
	"reflect"
	"sync"
	"sync/atomic"

	"github.com/apache/pulsar-client-go/pulsar"

	"wayside/wire"
)

// sharedCompressor lets all producers compress with the same memory. The official client gives each its own: for zstd
// 3 MB for every core, for lz4 a MiB that it never reads. It has no setting for that, so a new producer's
// private fields are changed. With a client that is built otherwise than v0.21.0 they stay as they are,
// which costs memory alone, and TestCompressionCostsNoMemoryPerTopic fails.
type sharedCompressor struct {
	encoder  func() (*wire.ZstdEncoder, error)
	lz4Slots chan struct{} // places for producers of lz4, which have their tables until they are made
}

const (
	zstdWindow    = 256 << 10 // how far zstd looks back, bytes: more than a batch
	maxOpeningLZ4 = 8
)

func newSharedCompressor() *sharedCompressor {
	return &sharedCompressor{lz4Slots: make(chan struct{}, maxOpeningLZ4), encoder: sync.OnceValues(func() (*wire.ZstdEncoder, error) {
		return wire.NewZstdEncoder(zstdWindow)
	})}
}

// acquire waits until one more producer may be made; leave is called when it has been.
func (k *sharedCompressor) acquire(run context.Context, how Codec) (leave func(), err error) {
	if how != codecLZ4 {
		return func() {}, nil
	}
	select {
	case k.lz4Slots <- struct{}{}:
		return func() { <-k.lz4Slots }, nil
	case <-run.Done():
		return nil, run.Err()
	}
}

// create is Client.CreateProducer.
func (k *sharedCompressor) create(c pulsar.Client, o pulsar.ProducerOptions) (pulsar.Producer, error) {
	p, err := c.CreateProducer(o)
	if err != nil || o.CompressionType == pulsar.NoCompression {
		return p, err
	}
	for _, part := range partitionProducers(p) {
		k.share(part, "compressionProvider")
		k.share(part, "batchBuilder", "compressionProvider")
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

// share changes a compressor that has not been used yet. That its producer will close the encoder does
// nothing to one that writes no stream.
func (k *sharedCompressor) share(p pulsar.Producer, path ...string) {
	if table := privateField[[]int](p, append(path, "hashTable")...); table != nil {
		*table = nil
	}
	if own := privateField[*wire.ZstdEncoder](p, append(path, "encoder")...); own != nil {
		if shared, err := k.encoder(); err == nil {
			*own = shared
		}
	}
}

// privateField is the field at the end of a path of names, nil if there is none of that type.
func privateField[T any](of any, path ...string) *T {
	v := reflect.ValueOf(of)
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
