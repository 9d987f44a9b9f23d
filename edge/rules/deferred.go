package rules

import (
	"bytes"
	"encoding/json"

	"wayside/edge"
	"wayside/edge/topic"
)

// countDeferredDrops counts the input that was dropped from sources without a worker. It examines the topics that are
// not loaded only if the broker has dropped messages since the last call, because that takes the store.
func (m *Manager) countDeferredDrops(deferred []workerKey) {
	if len(deferred) == 0 {
		return
	}

	drops := m.broker.Stats().Dropped
	hasDropped := drops != m.brokerDrops
	m.brokerDrops = drops

	for _, key := range deferred {
		r := m.lookup(key)
		if r == nil || m.run.Err() != nil {
			continue
		}

		var cursors map[string]edge.CursorState
		if t := m.broker.Loaded(key.source); t != nil {
			cursors = t.Subscriptions().SystemCursors(r.subscription())
		} else if hasDropped {
			cursors, _ = m.broker.SystemCursors(m.run, key.source, r.subscription()) // or else the worker counts them
		}

		if _, gaps := topic.SavedLosses(new(cursors[r.subscription()])); gaps > 0 {
			m.countDropsOnce(key, r)
		}
	}
}

// countDropsOnce counts the gaps of a subscription with a worker that reads nothing and ends at once. Only the
// goroutine that starts workers may call it.
func (m *Manager) countDropsOnce(key workerKey, r *rule) {
	m.mu.Lock()
	w := newWorker(m, key, r, m.countersLocked(r))
	m.mu.Unlock()

	defer w.release()

	if w.subscribe() != nil {
		return // the worker counts them when it starts
	}

	defer w.source.close()

	// The checkpoint says which messages of a batch are processed. Without one, all count.
	header, _, _ := bytes.Cut(w.source.consumer.Attachment(), []byte{'\n'})
	_ = json.Unmarshal(header, &w.sink.position)
	w.countDropped()
}
