package topic

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"

	"wayside/edge"
	"wayside/edge/internal/async"
	"wayside/edge/txn"
)

// topicState is the topic's own small state, kept as JSON in its properties, where
// later versions may add fields: unknown ones are refused by none.
type topicState struct {
	Created    int64             `json:"created,omitempty"` // ms since 1970, 0 if it is not known
	Terminated bool              `json:"terminated,omitempty"`
	Epoch      int64             `json:"epoch,omitempty"` // of exclusive producers, counted from 1 here: wire epoch + 1
	Properties map[string]string `json:"properties,omitempty"`
	Txns       *bufferSnapshot   `json:"txns,omitempty"` // nil without aborted transactions; replaced as a whole
}

// encode never fails: the type has nothing that JSON cannot say.
func (s *topicState) encode() []byte {
	raw, _ := json.Marshal(s)
	return raw
}

func (t *Topic) loadState() error {
	raw, err := t.ledger.Properties()
	if errors.Is(err, edge.ErrCorrupt) {
		return t.rebuildState()
	}
	if err != nil {
		return fmt.Errorf("read topic state: %w", err)
	}
	if len(raw) == 0 {
		return nil
	}
	if err := json.Unmarshal(raw, &t.state); err != nil {
		return fmt.Errorf("read topic state: %w", err)
	}
	t.terminatedNow.Store(t.state.Terminated)
	return nil
}

// MarkCreated is for a new topic. Nobody waits for it: the time serves statistics alone.
func (t *Topic) MarkCreated() {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.state.Created = t.env.cfg.Clock().UnixMilli()
	t.ledger.SetProperties(t.state.encode(), func(error) {})
}

// saveState makes the state durable. t.mu is not held; the newest state is written.
func (t *Topic) saveState(ctx context.Context) error {
	err := async.Wait(ctx, func(done func(error)) {
		t.mu.Lock()
		defer t.mu.Unlock()
		t.ledger.SetProperties(t.state.encode(), done)
	})
	if err != nil {
		return fmt.Errorf("%w: save state of %s: %w", edge.ErrStorage, t.name, err)
	}
	return nil
}

// rebuildState replaces corrupt topic properties. It recovers the aborted transactions from
// the markers in the topic. A transaction that has no marker and is unknown to the coordinator
// never committed.
func (t *Topic) rebuildState() error {
	var buf txn.Buffer
	err := t.ledger.Scan(edge.Range{edge.Earliest, edge.Latest}, func(p edge.Position, f edge.EntryMetadata) bool {
		switch {
		case !f.InTxn:
		case f.Marker == 0:
			buf.Restore(f.Txn, p)
		case f.Marker == txn.MarkerAbort:
			buf.Abort(f.Txn)
			buf.AbortMarkerStored(p)
			fallthrough
		default:
			buf.End(f.Txn)
		}
		return true
	})
	if err != nil {
		return fmt.Errorf("rebuild topic state: %w", err)
	}
	for _, part := range t.env.Txns.PartsOf(t.name) {
		buf.End(part.ID)
	}
	for _, id := range buf.OpenIDs() {
		t.env.cfg.Logger.Error("aborting a transaction whose record is lost", "topic", t.name.String(), "transaction", id.String())
		buf.Abort(id)
	}
	if buf.AbortedCount() > 0 {
		t.state.Txns = &bufferSnapshot{Aborted: buf.Encode()}
	}
	t.ledger.SetProperties(t.state.encode(), func(error) {}) // after a failure, the next load rebuilds it again
	return nil
}
