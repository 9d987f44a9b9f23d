package broker

import (
	"context"
	"fmt"
	"maps"
	"math"
	"slices"
	"sync"
	"time"

	"wayside/edge"
	"wayside/edge/async"
	"wayside/edge/catalog"
	"wayside/edge/memory"
	"wayside/edge/topic"
)

// registry tracks which topics exist and which are loaded.
//
// Loading and closing a topic wait for the store, so they cannot run under a lock. Instead, the
// goroutine that does either owns the topic's handle, and others wait on the handle's channels.
type registry struct {
	broker *Broker

	mu       sync.Mutex                        // taken before the lock of any topic
	known    map[edge.TopicName]*memory.Charge // topics that exist, loaded or not, with their records' memory
	handles  map[edge.TopicName]*topicHandle   // topics that are loading, loaded or closing
	queues   []edge.TopicName                  // those of known that are queues of routes
	creating int                               // number of handles whose topic is being created
	watchers map[*TopicWatcher]struct{}
	closed   bool
}

// topicHandle is the registry's entry for a topic that is loading, loaded or closing.
type topicHandle struct {
	ready    chan struct{} // closed when loading has ended and topic and err are set
	topic    *topic.Topic  // nil after an error, or if the handle only reserves the name
	err      error
	urgent   chan struct{} // capacity one; signaled if the store waits for the load
	creating bool          // the topic did not exist before
	closing  bool          // being unloaded or deleted; guarded by registry.mu
	released chan struct{} // closed when the handle is removed or replaced
}

// openTopicLocked returns the topic if it is loaded and not closing, or else nil.
func (h *topicHandle) openTopicLocked() *topic.Topic {
	if h.closing || !async.IsClosed(h.ready) {
		return nil
	}

	return h.topic
}

// loaded returns a topic if it is loaded, even while it is closing, or else nil.
func (r *registry) loaded(name edge.TopicName) *topic.Topic {
	r.mu.Lock()
	defer r.mu.Unlock()

	if h := r.handles[name]; h != nil && async.IsClosed(h.ready) {
		return h.topic
	}

	return nil
}

// finishLoad publishes the outcome of loading a topic whose handle the caller has reserved. A new
// topic belongs to creator.
func (r *registry) finishLoad(name edge.TopicName, h *topicHandle, creator *memory.Owner) {
	r.mu.Lock()
	defer r.mu.Unlock()

	if h.creating {
		r.creating--
	}

	if h.err != nil {
		delete(r.handles, name)
	} else {
		r.addLocked(name, creator)
		h.topic.Activate(r.known[name].Owner())
	}

	close(h.ready)
}

// evict unloads t if it is still loaded and idle. Unlike beginClose it never waits for another
// goroutine's handle, whose owner may be waiting in reclaim.
func (r *registry) evict(t *topic.Topic) {
	r.mu.Lock()
	h := r.handles[t.Name()]
	if h == nil || h.openTopicLocked() != t || !t.SealIdle(time.Now(), math.MinInt64) {
		r.mu.Unlock()
		return
	}

	h.closing = true
	r.mu.Unlock()
	r.closeIdle(h)
}

// closeIdle closes the sealed topic of a closing handle, and releases the handle.
func (r *registry) closeIdle(h *topicHandle) {
	name := h.topic.Name()
	if err := h.topic.Close(context.Background(), edge.ErrUnloaded); err != nil {
		r.broker.opts.Logger.Error("failed to unload an idle topic", "topic", name.String(), "err", err)
	}

	r.release(name, h)
}

// markDeleted records that a topic no longer exists.
func (r *registry) markDeleted(name edge.TopicName) {
	r.mu.Lock()
	defer r.mu.Unlock()

	r.removeLocked(name)
}

// count returns the number of topics that exist.
func (r *registry) count() int {
	r.mu.Lock()
	defer r.mu.Unlock()

	return len(r.known) - len(r.queues)
}

// close prevents topics from being loaded. It returns false if it was called before.
func (r *registry) close() bool {
	r.mu.Lock()
	defer r.mu.Unlock()

	wasOpen := !r.closed
	r.closed = true

	return wasOpen
}

// lookupOrReserve returns the handle of a loaded topic, or reserves a new one that the caller must
// fill, or returns a channel to wait on before retrying.
func (r *registry) lookupOrReserve(
	name edge.TopicName, create bool,
) (handle *topicHandle, reserved bool, wait <-chan struct{}, err error) {
	r.mu.Lock()
	defer r.mu.Unlock()

	if r.closed {
		return nil, false, nil, edge.ErrClosing
	}

	if h, ok := r.handles[name]; ok {
		switch {
		case h.closing:
			wait = h.released
		case !async.IsClosed(h.ready):
			wait = h.ready
		}

		return h, false, wait, nil
	}

	_, known := r.known[name]
	if !known {
		if err := r.checkCreateLocked(name, create); err != nil {
			return nil, false, nil, err
		}
	}

	handle = &topicHandle{
		ready: make(chan struct{}), released: make(chan struct{}), urgent: make(chan struct{}, 1), creating: !known,
	}
	if handle.creating {
		r.creating++
	}

	r.handles[name] = handle

	return handle, true, nil, nil
}

// checkCreateLocked returns an error if a missing topic may not be created.
func (r *registry) checkCreateLocked(name edge.TopicName, create bool) error {
	if err := r.broker.checkNamespace(name); err != nil {
		return err
	}

	base, index := name.Partition()
	declared := false
	if n, ok := r.broker.catalog.Partitions(base); ok && index >= 0 {
		if index >= n {
			return fmt.Errorf("%w: Topic not found %s", edge.ErrTopicNotFound, name)
		}

		// partitions of a declared topic are created on demand
		create = true
		declared = true
	}

	if _, ok := r.broker.catalog.Partitions(name); ok {
		return fmt.Errorf("%w: %s is partitioned: use one of its partitions", edge.ErrNotAllowed, name)
	}

	if !create {
		return fmt.Errorf("%w: Topic not found %s", edge.ErrTopicNotFound, name)
	}

	if name.IsRouteQueue() {
		return nil
	}

	if len(r.known)-len(r.queues)+r.creating >= r.broker.opts.Topics {
		return r.broker.pressure.LimitReached(
			"Cannot create %s: the broker has reached its maximum of %d topics; delete some",
			name, r.broker.opts.Topics)
	}

	if declared {
		return nil
	}

	return r.checkNamespaceLimitLocked(name, 1)
}

// checkNamespaceLimitLocked returns an error if more new topics would exceed the namespace's limit.
func (r *registry) checkNamespaceLimitLocked(name edge.TopicName, more int) error {
	limit := r.broker.catalog.Policies(name.NamespaceName()).Topics
	if limit == nil || *limit <= 0 {
		return nil
	}

	total := more
	for n := range r.known {
		if n.NamespaceName() == name.NamespaceName() && !n.IsRouteQueue() {
			total++
		}
	}

	if total > int(*limit) {
		return r.broker.pressure.LimitReached(
			"Exceed maximum number of topics in namespace %s, which is %d; delete some, or change its policy",
			name.NamespaceName(), *limit)
	}

	return nil
}

// beginClose marks a topic's handle as closing and returns it, so that Open waits. If the topic is
// not loaded, it returns nil or, if hold is set, a handle that reserves the name.
func (r *registry) beginClose(ctx context.Context, name edge.TopicName, hold bool) (*topicHandle, error) {
	for {
		r.mu.Lock()
		h, ok := r.handles[name]
		switch {
		case !ok && !hold:
			r.mu.Unlock()
			return nil, nil
		case !ok && r.closed:
			r.mu.Unlock()
			return nil, edge.ErrClosing
		case !ok:
			h = &topicHandle{ready: make(chan struct{}), released: make(chan struct{}), closing: true}
			close(h.ready)
			r.handles[name] = h
			r.mu.Unlock()

			return h, nil
		}

		wait := h.ready
		if h.closing {
			wait = h.released
		} else if async.IsClosed(wait) {
			h.closing = true
			r.mu.Unlock()
			return h, nil
		}

		r.mu.Unlock()

		select {
		case <-wait:
		case <-ctx.Done():
			return nil, ctx.Err()
		}
	}
}

// release removes a closing handle and wakes its waiters.
func (r *registry) release(name edge.TopicName, h *topicHandle) {
	r.mu.Lock()
	delete(r.handles, name)
	if !name.IsPersistent() {
		r.removeLocked(name)
	}

	close(h.released)
	r.mu.Unlock()
}

// cancelClose undoes beginClose for a loaded topic.
func (r *registry) cancelClose(name edge.TopicName, h *topicHandle) {
	r.mu.Lock()
	r.handles[name] = &topicHandle{ready: h.ready, topic: h.topic, released: make(chan struct{})}
	close(h.released)
	r.mu.Unlock()
	h.topic.ApplyPolicies() // UpdatePolicies skips closing topics
}

// unseal undoes sealAll for one topic.
func (r *registry) unseal(name edge.TopicName, h *topicHandle) {
	if h.topic == nil {
		r.release(name, h)
		return
	}

	h.topic.Unseal()
	r.cancelClose(name, h)
}

// addLocked records that a topic exists. If that is new, it charges owner and notifies the watchers.
func (r *registry) addLocked(name edge.TopicName, owner *memory.Owner) {
	if r.known[name] != nil {
		return
	}

	record := r.broker.limiter.Metadata().NewOwnedCharge(owner, memory.KindTopics)
	record.Set(recordBytes(name))
	r.known[name] = &record
	if name.IsRouteQueue() {
		r.queues = append(r.queues, name)
	}

	for w := range r.watchers {
		w.notifyLocked(name, true)
	}
}

// removeLocked undoes addLocked, if the topic exists.
func (r *registry) removeLocked(name edge.TopicName) {
	record := r.known[name]
	if record == nil {
		return
	}

	record.Release()
	delete(r.known, name)
	r.queues = slices.DeleteFunc(r.queues, func(queue edge.TopicName) bool { return queue == name })
	r.broker.roleQuota.Release(catalog.Resource{Topic: name})

	for w := range r.watchers {
		w.notifyLocked(name, false)
	}
}

// snapshot returns the topics that are loaded and not closing.
func (r *registry) snapshot() []*topic.Topic {
	r.mu.Lock()
	defer r.mu.Unlock()

	ts := make([]*topic.Topic, 0, len(r.handles))
	for _, h := range r.handles {
		if t := h.openTopicLocked(); t != nil {
			ts = append(ts, t)
		}
	}

	return ts
}

// handleNames returns the topics that are loading, loaded or closing.
func (r *registry) handleNames() []edge.TopicName {
	r.mu.Lock()
	defer r.mu.Unlock()

	return slices.Collect(maps.Keys(r.handles))
}

func (r *registry) hasHandle(name edge.TopicName) bool {
	r.mu.Lock()
	defer r.mu.Unlock()

	return r.handles[name] != nil
}

func (r *registry) namesLocked(namespace string) []edge.TopicName {
	names := make([]edge.TopicName, 0, len(r.known))
	for n := range r.known {
		if (namespace == "" || n.NamespaceName() == namespace) && !n.IsRouteQueue() {
			names = append(names, n)
		}
	}

	return names
}

// sortedNames sorts names in place and returns them.
func sortedNames(names []edge.TopicName) []edge.TopicName {
	slices.SortFunc(names, edge.TopicName.Compare)
	return names
}
