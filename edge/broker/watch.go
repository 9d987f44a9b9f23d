package broker

import (
	"wayside/edge"
	"wayside/edge/async"
	"wayside/edge/memory"
)

// TopicEvent reports that a topic was created or deleted.
type TopicEvent struct {
	Name   edge.TopicName
	Exists bool
}

const (
	// maxQueuedEvents limits the events that wait for one watcher to 100 KiB of memory.
	maxQueuedEvents = 1_000
	// eventBytes is the memory of a TopicEvent in a slice that grows by appending.
	eventBytes = 100
)

// TopicWatcher is notified when topics are created or deleted. It must be stopped after use.
type TopicWatcher struct {
	broker    *Broker
	wake      chan struct{} // capacity one
	all       bool          // watches all namespaces and queues no events
	namespace string

	// guarded by the registry's lock
	events []TopicEvent
	missed bool          // the queue has overflowed
	memory memory.Charge // covers events
}

// Watch returns the sorted topics of a namespace, and a watcher for all later changes of that list.
func (b *Broker) Watch(namespace string) ([]edge.TopicName, *TopicWatcher) {
	w := &TopicWatcher{
		broker:    b,
		wake:      make(chan struct{}, 1),
		namespace: namespace,
		memory:    b.limiter.Objects().NewCharge(),
	}
	b.topics.mu.Lock()
	names := b.topics.namesLocked(namespace)
	b.topics.watchers[w] = struct{}{}
	b.topics.mu.Unlock()

	return sortedNames(names), w
}

// WatchAll returns a watcher that is woken for the topics of all namespaces. It has no events: the
// caller lists the topics and compares.
func (b *Broker) WatchAll() *TopicWatcher {
	w := &TopicWatcher{broker: b, wake: make(chan struct{}, 1), all: true}
	b.topics.mu.Lock()
	defer b.topics.mu.Unlock()

	b.topics.watchers[w] = struct{}{}

	return w
}

// Wake returns a channel that receives a value after each change. Signals coalesce.
func (w *TopicWatcher) Wake() <-chan struct{} { return w.wake }

// Events returns the events since the last call, in order, and the sorted topics that exist after
// them. If missed is set, the queue has overflowed and only names is valid.
func (w *TopicWatcher) Events() (events []TopicEvent, names []edge.TopicName, missed bool) {
	b := w.broker
	b.topics.mu.Lock()
	events = w.events
	missed = w.missed
	w.events = nil
	w.missed = false
	w.memory.Release()
	if len(events) > 0 || missed {
		names = b.topics.namesLocked(w.namespace)
	}

	b.topics.mu.Unlock()

	return events, sortedNames(names), missed
}

// Stop unregisters the watcher and releases its memory.
func (w *TopicWatcher) Stop() {
	w.broker.topics.mu.Lock()
	defer w.broker.topics.mu.Unlock()

	delete(w.broker.topics.watchers, w)
	w.memory.Release()
}

func (w *TopicWatcher) notifyLocked(name edge.TopicName, exists bool) {
	switch {
	case w.all:
	case name.NamespaceName() != w.namespace || name.IsRouteQueue():
		return
	case w.missed:
	case len(w.events) >= maxQueuedEvents || w.memory.TrySet(int64(len(w.events)+1)*eventBytes) != nil:
		w.events = nil
		w.missed = true
		w.memory.Release()
	default:
		w.events = append(w.events, TopicEvent{name, exists})
	}

	async.Signal(w.wake)
}
