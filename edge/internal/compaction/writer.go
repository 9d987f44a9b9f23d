package compaction

import (
	"context"
	"fmt"
	"sync"

	"wayside/edge"
	"wayside/edge/internal/async"
	"wayside/edge/memory"
)

// writer writes the ledger of a new compacted form.
type writer struct {
	c        *Compactor
	name     edge.TopicName
	log      edge.Log
	state    State
	inFlight chan struct{} // one for each append under way

	mu  sync.Mutex
	err error // of the first append that failed
}

// maxAppendsInFlight bounds the appends of a compaction that are in the store's line, so that
// publishers do not wait behind it.
const maxAppendsInFlight = 32

// newWriter opens the ledger that is not in use, without what may be left in it.
func (r *run) newWriter(old *Ledger, horizon edge.Position) (*writer, error) {
	w := &writer{c: r.c, inFlight: make(chan struct{}, maxAppendsInFlight)}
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
		return nil, fmt.Errorf("make a compacted form: %w: %w", edge.ErrStorage, err)
	}
	w.state.IncarnationID, w.state.Horizon, w.state.LastIndex = w.log.IncarnationID(), horizon, -1
	return w, nil
}

// awaitRetired waits until the name is free again that the new form takes.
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

// append adds the copy of an entry, of which data is left.
func (w *writer) append(ctx context.Context, e *edge.Entry, data []byte, last int) error {
	if err := w.failure(); err != nil {
		return err
	}
	select {
	case w.inFlight <- struct{}{}:
	case <-ctx.Done():
		return ctx.Err()
	}
	lease, err := w.c.svc.cfg.Memory.Acquire(ctx, memory.PoolPublish, int64(len(data)))
	if err != nil {
		<-w.inFlight
		return err
	}
	if w.state.Entries++; w.state.Entries == 1 {
		w.state.First = e.Position
	}
	w.state.Last, w.state.LastIndex = e.Position, last
	meta := e.Meta
	meta.Source = &edge.SourcePosition{Position: e.Position, Index: e.Index}
	w.log.Append(edge.Message{Meta: meta, Data: data, Lease: lease}, func(_ edge.Entry, err error) {
		w.recordError(err)
		<-w.inFlight
	})
	return nil
}

// recordError runs on the store's goroutine.
func (w *writer) recordError(err error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.err == nil && err != nil {
		w.err = fmt.Errorf("write a compacted form: %w", err)
	}
}

func (w *writer) failure() error {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.err
}

// wait waits until all that was appended is durable, whatever has failed.
func (w *writer) wait(err error) error {
	for range maxAppendsInFlight {
		w.inFlight <- struct{}{}
	}
	if err == nil {
		err = w.failure()
	}
	return err
}

// discard deletes what was written.
func (w *writer) discard() {
	w.c.svc.cfg.Store.DeleteLog(w.name, func(error) {})
}
