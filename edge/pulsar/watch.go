package pulsar

import (
	"cmp"
	"context"
	"fmt"
	"regexp"
	"slices"
	"time"
	"unicode/utf8"

	"google.golang.org/protobuf/proto"

	"wayside/edge"
	"wayside/edge/broker"
	"wayside/edge/memory"
	"wayside/wire/pulsarpb"
)

// Limits on topic list watchers, per connection and in total. Each costs a goroutine, and a client
// uses one per pattern. Clients that are refused fall back to polling.
const (
	maxWatchersPerConnection = 100
	maxWatchersPerBroker     = 1_000
)

// topicWatch is one topic list watcher of a client.
type topicWatch struct {
	s       *session
	id      uint64
	pattern string // compiled for each update, because the program is far larger
	watcher *broker.TopicWatcher
	memory  memory.Charge
	cancel  context.CancelFunc
}

// handleWatch handles WATCH_TOPIC_LIST (protocol version 20).
//
// The response lists the matching persistent topics as GET_TOPICS_OF_NAMESPACE does, or none if the
// request has the current hash. WATCH_TOPIC_UPDATE then reports created and deleted topics.
// Repeating an ID replaces the watcher.
//
// Deviations: rapid changes are merged into one update, which may follow the response to the
// request that caused them. A slow watcher that has missed events gets all names as new and finds
// deletions by polling. A pattern that Go's regexp package does not support yields NotAllowedError,
// on which clients fall back to polling.
func (h *topicListHandler) handleWatch(c *pulsarpb.BaseCommand) error {
	m := c.GetWatchTopicList()
	pattern, err := h.checkWatch(m)
	if err != nil {
		h.s.failRequest(operation{name: "topic list", key: "namespace", value: m.GetNamespace()}, m.GetRequestId(), err)
		return nil
	}
	charge, err := h.s.reader.reserve(watcherBytes, "a watcher")
	if err != nil {
		_, text, _ := mapError(err)
		h.s.failRequest(operation{name: "topic list", key: "namespace", value: m.GetNamespace()}, m.GetRequestId(), fmt.Errorf("%w: %s: %s", edge.ErrLimit, unableToWatch, text))
		return nil
	}
	defer charge.Release()
	// Build one list at a time; see handleGetTopics.
	if err := h.s.reader.pause(func() error { return h.s.srv.listLock.acquire(h.s.ctx) }); err != nil {
		return err
	}
	defer h.s.srv.listLock.release()
	all, watcher := h.s.srv.broker.Follow(m.GetNamespace())
	names := filterTopics(all, pulsarpb.CommandGetTopicsOfNamespace_PERSISTENT, pattern)
	hash := topicsHash(fullNames(names))
	if m.GetTopicsHash() == hash {
		names = nil
	}
	lease, err := h.acquireListMemory(names)
	if err != nil {
		watcher.Stop()
		return h.failList(m.GetNamespace(), m.GetRequestId(), err)
	}
	h.s.out.replyLarge(&pulsarpb.CommandWatchTopicListSuccess{
		RequestId: m.RequestId, WatcherId: m.WatcherId, Topic: slices.Collect(fullNames(names)), TopicsHash: &hash,
	}, lease)
	h.startWatch(&topicWatch{s: h.s, id: m.GetWatcherId(), pattern: pattern.String(), watcher: watcher, memory: charge})
	charge = memory.Charge{} // now owned by the watcher
	return nil
}

const unableToWatch = "Unable to create topic list watcher"

// checkWatch validates and authorizes a WATCH_TOPIC_LIST command and compiles its pattern.
func (h *topicListHandler) checkWatch(m *pulsarpb.CommandWatchTopicList) (*regexp.Regexp, error) {
	if err := h.authorizeList("watchTopicList", m.GetNamespace()); err != nil {
		return nil, err
	}
	text := withoutScheme(m.GetTopicsPattern()) // Pulsar 4.0.7 counts the scheme's length only in GET_TOPICS_OF_NAMESPACE
	if utf8.RuneCountInString(text) > maxPattern {
		return nil, fmt.Errorf("%w: %s: Pattern longer than maximum: %d", edge.ErrNotAllowed, unableToWatch, maxPattern)
	}
	pattern, err := compileAnchored(text)
	if err != nil {
		return nil, fmt.Errorf("%w: %s: unsupported pattern", edge.ErrNotAllowed, unableToWatch)
	}
	if _, replaces := h.watches[m.GetWatcherId()]; !replaces && len(h.watches) >= maxWatchersPerConnection {
		return nil, fmt.Errorf("%w: %s: at most %d per connection", edge.ErrLimit, unableToWatch, maxWatchersPerConnection)
	}
	if len(m.GetNamespace()) > maxName {
		return nil, fmt.Errorf("%w: %s: the namespace is longer than %d bytes", edge.ErrNotAllowed, unableToWatch, maxName)
	}
	if h.s.srv.watchers.Load() >= maxWatchersPerBroker {
		return nil, fmt.Errorf("%w: %s: at most %d per broker", edge.ErrLimit, unableToWatch, maxWatchersPerBroker)
	}
	return pattern, nil
}

// startWatch registers w, replacing any watcher with the same ID, and starts its goroutine.
func (h *topicListHandler) startWatch(w *topicWatch) {
	h.stopWatch(w.id)
	if h.watches == nil {
		h.watches = map[uint64]*topicWatch{}
	}
	h.watches[w.id] = w
	var ctx context.Context
	ctx, w.cancel = context.WithCancel(h.s.ctx)
	h.s.srv.watchers.Add(1)
	h.s.requests.Go(func() {
		defer h.s.recoverPanic()
		defer h.s.srv.watchers.Add(-1)
		defer w.watcher.Stop()
		defer w.memory.Release()
		for w.await(ctx) {
			w.sendUpdate(ctx)
		}
	})
}

func (h *topicListHandler) stopWatch(id uint64) {
	if w := h.watches[id]; w != nil {
		w.cancel()
		delete(h.watches, id)
	}
}

// handleCloseWatch handles WATCH_TOPIC_LIST_CLOSE. It succeeds even for an unknown ID.
func (h *topicListHandler) handleCloseWatch(c *pulsarpb.BaseCommand) error {
	m := c.GetWatchTopicListClose()
	h.stopWatch(m.GetWatcherId())
	h.s.replySuccess(m.GetRequestId())
	return nil
}

// congestionPollInterval is how often a watcher checks whether a congested client has caught up.
const congestionPollInterval = 100 * time.Millisecond

// await blocks until there are events and the connection is not congested. It returns false if ctx
// ends.
func (w *topicWatch) await(ctx context.Context) bool {
	select {
	case <-w.watcher.Wake():
	case <-ctx.Done():
		return false
	}
	for w.s.slots.congested() {
		timer := time.NewTimer(congestionPollInterval)
		select {
		case <-timer.C:
		case <-ctx.Done():
			timer.Stop()
			return false
		}
	}
	return ctx.Err() == nil
}

// sendUpdate sends the pending changes, split into several commands if necessary.
func (w *topicWatch) sendUpdate(ctx context.Context) {
	if w.s.srv.listLock.acquire(ctx) != nil {
		return // canceled
	}
	defer w.s.srv.listLock.release()
	changes, all, missed := w.watcher.Events()
	pattern := regexp.MustCompile(w.pattern) // handleWatch has compiled it before
	created, deleted := netChanges(changes, pattern)
	if len(created)+len(deleted) == 0 && !missed {
		return
	}
	names := filterTopics(all, pulsarpb.CommandGetTopicsOfNamespace_PERSISTENT, pattern)
	hash := topicsHash(fullNames(names))
	if missed {
		created, deleted = names, nil
	}
	limit := w.s.srv.opts.MaxMessageSize
	for len(created)+len(deleted) > 0 {
		var createdPart, deletedPart []edge.TopicName
		createdPart, created = cutList(created, limit/2)
		deletedPart, deleted = cutList(deleted, limit/2)
		lease, err := w.s.srv.broker.Memory().Acquire(ctx, memory.PoolRead, int64(2*(listBytes(createdPart)+listBytes(deletedPart))))
		if err != nil {
			return // canceled
		}
		w.s.out.notifyLarge(&pulsarpb.CommandWatchTopicUpdate{
			WatcherId: &w.id, NewTopics: slices.Collect(fullNames(createdPart)),
			DeletedTopics: slices.Collect(fullNames(deletedPart)), TopicsHash: proto.String(hash),
		}, lease)
	}
}

// netChanges returns the matching topics that were created and deleted, according to the last event
// for each.
func netChanges(changes []broker.TopicEvent, pattern *regexp.Regexp) (created, deleted []edge.TopicName) {
	last := make(map[edge.TopicName]bool, len(changes))
	for _, c := range changes {
		last[c.Name] = c.Exists
	}
	for name, exists := range last {
		if exists {
			created = append(created, name)
		} else {
			deleted = append(deleted, name)
		}
	}
	const mode = pulsarpb.CommandGetTopicsOfNamespace_PERSISTENT
	created, deleted = filterTopics(created, mode, pattern), filterTopics(deleted, mode, pattern)
	for _, list := range [][]edge.TopicName{created, deleted} {
		slices.SortFunc(list, func(a, b edge.TopicName) int { return cmp.Compare(a.String(), b.String()) })
	}
	return created, deleted
}

// cutList splits off a prefix of names that encodes to at most limit bytes but has at least one
// name.
func cutList(names []edge.TopicName, limit int) (head, rest []edge.TopicName) {
	size := 0
	for i := range names {
		size += listBytes(names[i : i+1])
		if size > limit && i > 0 {
			return names[:i], names[i:]
		}
	}
	return names, nil
}
