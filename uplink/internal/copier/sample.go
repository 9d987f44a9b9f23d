package copier

import (
	"time"

	"wayside/edge"
	"wayside/wire"
)

// The forecast of how long the buffer lasts must know how well the messages compress before an outage begins. While
// the queue has no backlog, the writer therefore builds sample batches, which it measures and discards.

// samplePause is the time between a large sample and the next one.
const samplePause = time.Minute

// ratio holds the recent sizes of copies as separate entries and as batches, in bytes.
type ratio struct {
	single, batched int64
}

// observe adds a batch. Earlier ones lose a quarter of their weight.
func (r *ratio) observe(single, batched int64) {
	r.single = r.single*3/4 + single
	r.batched = r.batched*3/4 + batched
}

// apply estimates what a copy of size bytes takes in a batch. Before the first observation, that is size.
func (r *ratio) apply(size int64) int64 {
	if r.single == 0 {
		return size
	}

	return (size*r.batched + r.single/2) / r.single
}

// addToSample adds a batchable copy to the sample, unless sampling pauses.
func (w *writer) addToSample(m *edge.Message, header *wire.Message, expected int64) {
	if w.sample == nil && time.Since(w.sampledAt) >= samplePause {
		w.sample = w.newBatch()
	}

	if w.sample != nil {
		w.sample.add(m, header, expected)
	}
}

// closeSample measures and discards the sample, if there is one.
func (w *writer) closeSample() {
	b := w.sample
	if b == nil {
		return
	}

	w.sample = nil
	defer b.memory.Release()

	if m, err := b.entry(w.Compression.Encoder); err == nil { // a real batch reports the error
		w.ratio.observe(b.singleBytes, int64(len(m.Data)))
		w.Compression.Saveable.Add(b.expectedBytes - int64(len(m.Data))) // the measurement replaces the estimate
	}

	if len(b.payload) > batchBytes/2 {
		w.sampledAt = time.Now()
	}
}
