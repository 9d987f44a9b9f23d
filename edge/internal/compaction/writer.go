package compaction

import (
	"cmp"
	"context"
	"fmt"
	"sync"

	"wayside/edge"
	"wayside/edge/async"
	"wayside/edge/memory"
)

// writer writes a new compacted ledger.
type writer struct {
	c        *Compactor
	name     edge.TopicName
	log      edge.Log
	state    State
	inFlight async.Semaphore // limits the pending appends

	mu  sync.Mutex
	err error // first append error
}

// maxAppendsInFlight bounds a compaction's appends in the store's queue, so that it does not delay
// producers.
const maxAppendsInFlight = 32

// newWriter creates an empty log under the topic's unused ledger name.
func (r *run) newWriter(old *Ledger, horizon edge.Position) (*writer, error) {
	w := &writer{c: r.c, inFlight: make(async.Semaphore, maxAppendsInFlight)}
	if old != nil {
		w.state.Side = 1 - old.state.Side
	}

	w.name = r.c.topic.Name().CompactedLogName(w.state.Side)
	if err := r.awaitRetired(); err != nil {
		return nil, err
	}

	store := r.c.svc.cfg.Store
	err := async.Wait(r.ctx, func(done func(error)) { store.DeleteLog(w.name, done) })
	if err == nil {
		w.log, err = store.OpenLog(w.name, []string{retainCursor})
	}

	if err != nil {
		return nil, fmt.Errorf("create compacted ledger: %w: %w", edge.ErrStorage, err)
	}

	w.state.IncarnationID = w.log.IncarnationID()
	w.state.Horizon = horizon
	w.state.LastIndex = -1

	return w, nil
}

// awaitRetired waits until the previous ledger with the new ledger's name is deleted.
func (r *run) awaitRetired() error {
	r.c.mu.Lock()
	last := r.c.retiring
	r.c.mu.Unlock()
	if last == nil {
		return nil
	}

	select {
	case <-last.deleted:
		return nil
	case <-r.ctx.Done():
		return r.ctx.Err()
	}
}

// append adds a copy of e with the payload data. last is the batch index of its last message, or
// -1.
func (w *writer) append(ctx context.Context, e *edge.Entry, data []byte, last int) error {
	if err := w.failure(); err != nil {
		return err
	}

	if w.inFlight.Acquire(ctx) != nil {
		return ctx.Err()
	}

	lease, err := w.c.svc.cfg.Memory.Acquire(ctx, memory.PoolPublish, int64(len(data)))
	if err != nil {
		w.inFlight.Release()
		return err
	}

	w.state.Entries++
	if w.state.Entries == 1 {
		w.state.First = e.Position
	}

	w.state.Last = e.Position
	w.state.LastIndex = last
	meta := e.Meta
	meta.Annotation = nil
	meta.Source = &edge.SourcePosition{Position: e.Position, Index: e.Index}
	w.log.Append(edge.Message{Meta: meta, Data: data, Lease: lease}, func(_ edge.Entry, err error) {
		w.recordError(err)
		w.inFlight.Release()
	})

	return nil
}

// recordError runs on the store's goroutine.
func (w *writer) recordError(err error) {
	w.mu.Lock()
	defer w.mu.Unlock()

	if w.err == nil && err != nil {
		w.err = fmt.Errorf("write compacted ledger: %w", err)
	}
}

func (w *writer) failure() error {
	w.mu.Lock()
	defer w.mu.Unlock()

	return w.err
}

// wait waits for all pending appends. It returns err or, if that is nil, the first append error.
func (w *writer) wait(err error) error {
	for range maxAppendsInFlight {
		w.inFlight <- struct{}{}
	}

	return cmp.Or(err, w.failure())
}

// discard deletes the unfinished ledger.
func (w *writer) discard() {
	w.c.svc.cfg.Store.DeleteLog(w.name, func(error) {})
}
