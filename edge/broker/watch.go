package broker

import (
	"wayside/edge"
	"wayside/edge/catalog"
	"wayside/edge/memory"
)

// watcher is told when topics come or go. Broker.mu guards all but wake.
type watcher struct {
	wake      chan struct{}
	follows   bool   // wants to know which
	namespace string // of those that it follows
	changes   []TopicEvent
	missed    bool          // there were more than it keeps
	memory    memory.Charge // of changes
}

// TopicEvent is a topic that came or went.
type TopicEvent struct {
	Name   edge.TopicName
	Exists bool
}

// keptChanges is how many of them wait for one follower, at most 100 KiB of memory.
const keptChanges = 1_000

// changeBytes is the memory of a Change in a slice that grows by appending.
const changeBytes = 100

// Watch gives a wake whenever a topic is created or deleted; wakes are merged, so
// the woken side lists and compares. stop ends it.
func (b *Broker) Watch() (wake <-chan struct{}, stop func()) {
	w := &watcher{wake: make(chan struct{}, 1)}
	b.mu.Lock()
	b.watchers[w] = struct{}{}
	b.mu.Unlock()
	return w.wake, func() { b.unwatch(w) }
}

func (b *Broker) unwatch(w *watcher) {
	b.mu.Lock()
	delete(b.watchers, w)
	w.memory.Release()
	b.mu.Unlock()
}

// TopicWatcher is told which topics of a namespace come and go.
type TopicWatcher struct {
	broker *Broker
	w      *watcher
}

// Follow lists the topics of a namespace, as Names does, and tells of all that come and
// go from then on.
func (b *Broker) Follow(namespace string) ([]edge.TopicName, *TopicWatcher) {
	w := &watcher{wake: make(chan struct{}, 1), follows: true, namespace: namespace, memory: b.limiter.Objects().NewCharge()}
	b.mu.Lock()
	names := b.namesLocked(namespace)
	b.watchers[w] = struct{}{}
	b.mu.Unlock()
	return sortedNames(names), &TopicWatcher{b, w}
}

// Wake gives one whenever Changes has something new.
func (f *TopicWatcher) Wake() <-chan struct{} { return f.w.wake }

// Events are those since the last call, in order; and the topics that exist behind
// them, as Names lists them. missed says that there were more than are kept: then only
// that list counts.
func (f *TopicWatcher) Events() (changes []TopicEvent, names []edge.TopicName, missed bool) {
	b := f.broker
	b.mu.Lock()
	changes, missed = f.w.changes, f.w.missed
	f.w.changes, f.w.missed = nil, false
	f.w.memory.Release()
	if len(changes) > 0 || missed {
		names = b.namesLocked(f.w.namespace)
	}
	b.mu.Unlock()
	return changes, sortedNames(names), missed
}

// Stop ends it.
func (f *TopicWatcher) Stop() { f.broker.unwatch(f.w) }

// noteLocked records that a topic exists or not, and tells the watchers.
func (b *Broker) noteLocked(name edge.TopicName, exists bool) {
	if _, had := b.known[name]; had == exists {
		return
	}
	if exists {
		b.known[name] = struct{}{}
		b.limiter.Metadata().Add(recordBytes(name))
	} else {
		b.limiter.Metadata().Add(-recordBytes(name))
		delete(b.known, name)
		b.roleQuota.Release(catalog.Resource{Topic: name})
	}
	for w := range b.watchers {
		if w.note(name, exists) {
			select {
			case w.wake <- struct{}{}:
			default:
			}
		}
	}
}

// note reports whether the watcher is to be woken.
func (w *watcher) note(name edge.TopicName, exists bool) bool {
	switch {
	case !w.follows:
		return true
	case name.NamespaceName() != w.namespace:
		return false
	case w.missed:
	case len(w.changes) >= keptChanges || w.memory.TrySet(int64(len(w.changes)+1)*changeBytes) != nil:
		w.changes, w.missed = nil, true
		w.memory.Release()
	default:
		w.changes = append(w.changes, TopicEvent{name, exists})
	}
	return true
}
