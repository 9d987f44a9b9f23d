package pulsar

import (
	"context"
	"encoding/binary"
	"encoding/hex"
	"errors"
	"fmt"
	"hash/crc32"
	"iter"
	"regexp"
	"regexp/syntax"
	"slices"
	"strings"
	"time"
	"unicode/utf8"

	"google.golang.org/protobuf/proto"

	"wayside/edge"
	"wayside/edge/async"
	"wayside/edge/broker"
	"wayside/edge/memory"
	"wayside/wire"
	"wayside/wire/pulsarpb"
)

// topicListHandler handles the commands that list and watch a namespace's topics. Its state
// belongs to the reader goroutine.
type topicListHandler struct {
	s       *session
	watches map[uint64]*topicWatch // the key is the watcher ID; nil until first used
}

// maxPattern is Pulsar's limit for the length of a topics pattern, in characters.
const maxPattern = 50

// maxPatternCost limits patternCost. Counted repetition and Unicode classes can
// expand 50 characters to megabytes of program that take seconds per name.
const maxPatternCost = 256

// handleGetTopics handles GET_TOPICS_OF_NAMESPACE (protocol version 13; pattern and hash since 20).
//
// The response lists full topic names, with each partition separately. An unknown namespace has no
// topics. A pattern must match the whole name without scheme and partition suffix. If the request
// has the current topics_hash, the response has changed=false and no names.
//
// Deviations: a pattern that Go's regexp package does not support is ignored, and the response has
// filtered=false. An invalid namespace name yields MetadataError, whereas Pulsar closes the
// connection. See also [wire.MQTTNamespace].
func (h *topicListHandler) handleGetTopics(c *pulsarpb.BaseCommand) error {
	m := c.GetGetTopicsOfNamespace()
	if name, ok := strings.CutPrefix(m.GetNamespace(), wire.MQTTNamespace); ok {
		h.replyMQTTTopics(m.RequestId, name)
		return nil
	}

	if err := h.authorizeList("GetTopicsOfNamespace", m.GetNamespace()); err != nil {
		h.s.failRequest(listOperation(m.GetNamespace()), m.GetRequestId(), err)
		return nil
	}

	pattern, filtered := compilePattern(m.GetTopicsPattern())
	// Build one list at a time, so that waiting requests hold no memory.
	if err := h.s.reader.pause(func() error { return h.s.srv.listLock.Acquire(h.s.ctx) }); err != nil {
		return err
	}

	defer h.s.srv.listLock.Release()

	b := h.s.srv.broker
	names := filterTopics(b.Names(m.GetNamespace()), m.GetMode(), pattern)
	hash := topicsHash(fullNames(names))
	changed := m.TopicsHash == nil || m.GetTopicsHash() != hash
	if !changed {
		names = nil
	}

	lease, err := h.acquireListMemory(names)
	if err != nil {
		return h.failList(m.GetNamespace(), m.GetRequestId(), err)
	}

	h.s.out.replyLarge(&pulsarpb.CommandGetTopicsOfNamespaceResponse{
		RequestId:  m.RequestId,
		Topics:     slices.Collect(fullNames(names)),
		Filtered:   &filtered,
		TopicsHash: &hash,
		Changed:    proto.Bool(changed),
	}, lease)

	return nil
}

// replyMQTTTopics tells any authenticated client where to produce or consume an MQTT name. Using those topics takes
// the usual permissions.
func (h *topicListHandler) replyMQTTTopics(requestID *uint64, name string) {
	topic, err := edge.ParseTopicName(name)
	hasNamespace := err == nil && h.s.srv.broker.Catalog().HasNamespace(topic.NamespaceName())
	response := &pulsarpb.CommandGetTopicsOfNamespaceResponse{
		RequestId: requestID,
		Filtered:  &hasNamespace,
		Changed:   new(false),
	}
	if topicsOf := h.s.srv.opts.MQTTTopics; topicsOf != nil {
		topics, unstored := topicsOf(name)
		response.Topics = slices.Collect(fullNames(topics))
		response.Changed = &unstored
	}

	h.s.out.reply(response)
}

// authorizeList validates a "tenant/namespace" name and checks that the client may list it.
func (h *topicListHandler) authorizeList(action, ns string) error {
	tenant, namespace, ok := strings.Cut(ns, "/")
	if !ok || !edge.ValidPart(tenant) || !edge.ValidPart(namespace) {
		return fmt.Errorf("%w: Invalid namespace %.*q", edge.ErrBadRequest, maxDetail, ns)
	}

	return h.s.srv.broker.Authorizer().AllowNamespace(h.s.auth.role, action, tenant, ns)
}

// acquireListMemory leases memory for a response with these names, once for the strings and once
// for the frame. It returns edge.ErrLimit if the frame would be so large that clients close the
// connection.
func (h *topicListHandler) acquireListMemory(names []edge.TopicName) (memory.Lease, error) {
	size := listBytes(names)
	if size > h.s.srv.opts.MaxMessageSize {
		return memory.Lease{}, fmt.Errorf("%w: the names of %d topics exceed %d bytes",
			edge.ErrLimit, len(names), h.s.srv.opts.MaxMessageSize)
	}

	return h.s.reader.acquireReplyMemory(2 * size)
}

func listOperation(namespace string) operation {
	return operation{name: "topic list", key: "namespace", value: namespace}
}

// failList responds to edge.ErrLimit from acquireListMemory. Other errors are returned and end the
// session.
func (h *topicListHandler) failList(namespace string, request uint64, err error) error {
	if !errors.Is(err, edge.ErrLimit) {
		return err
	}

	h.s.failRequest(listOperation(namespace), request, err)

	return nil
}

// listBytes returns an upper estimate of the encoded size of names.
func listBytes(names []edge.TopicName) int {
	const overhead = len("://") + len("//") + 4 // 4 bytes are the field's tag and length
	size := 0
	for _, n := range names {
		size += len(n.Domain) + len(n.Tenant) + len(n.Namespace) + len(n.Local) + overhead
	}

	return size
}

// compilePattern compiles a topics pattern. ok is false if the list must not be filtered.
func compilePattern(pattern string) (re *regexp.Regexp, ok bool) {
	if pattern == "" || utf8.RuneCountInString(pattern) > maxPattern {
		return nil, false
	}

	re, err := compileAnchored(withoutScheme(pattern))

	return re, err == nil
}

// compileAnchored compiles a pattern that must match the whole name.
func compileAnchored(pattern string) (*regexp.Regexp, error) {
	parsed, err := syntax.Parse(pattern, syntax.Perl)
	if err != nil {
		return nil, err
	}

	if cost := patternCost(parsed); cost > maxPatternCost {
		return nil, fmt.Errorf("pattern expands to %d elements, limit is %d", cost, maxPatternCost)
	}

	return regexp.Compile(`^(?:` + pattern + `)$`)
}

// patternCost counts the operators, characters and character ranges of re with
// all repetitions expanded. The compiled size and the matching time per byte are
// proportional to it.
func patternCost(re *syntax.Regexp) int {
	cost := len(re.Rune)
	if re.Op == syntax.OpCharClass {
		cost /= 2
	}

	for _, sub := range re.Sub {
		cost += patternCost(sub)
	}

	if re.Op == syntax.OpRepeat {
		cost *= max(re.Min, re.Max, 1) // the parser limits nested counts to a product of 1,000
	}

	return cost + 1
}

// withoutScheme removes a leading "^" and the scheme from pattern.
func withoutScheme(pattern string) string {
	pattern = strings.TrimPrefix(pattern, "^") // compileAnchored anchors it again
	if _, after, scheme := strings.Cut(pattern, "://"); scheme {
		return after
	}

	return pattern
}

// filterTopics filters names in place by mode and, if it is not nil, by pattern.
func filterTopics(
	all []edge.TopicName, mode pulsarpb.CommandGetTopicsOfNamespace_Mode, pattern *regexp.Regexp,
) []edge.TopicName {
	return slices.DeleteFunc(all, func(n edge.TopicName) bool {
		excludedBy := pulsarpb.CommandGetTopicsOfNamespace_PERSISTENT
		if n.IsPersistent() {
			excludedBy = pulsarpb.CommandGetTopicsOfNamespace_NON_PERSISTENT
		}

		base, _ := n.Partition()

		return mode == excludedBy || (pattern != nil && !pattern.MatchString(base.NamespaceName()+"/"+base.Local))
	})
}

// fullNames yields the full name of each topic.
func fullNames(names []edge.TopicName) iter.Seq[string] {
	return func(yield func(string) bool) {
		for _, n := range names {
			if !yield(n.String()) {
				return
			}
		}
	}
}

// topicsHash computes Pulsar's topics_hash of sorted names: the CRC-32C of the names joined by
// commas, as little-endian hex.
func topicsHash(names iter.Seq[string]) string {
	sum := crc32.New(crc32.MakeTable(crc32.Castagnoli))
	first := true
	for n := range names {
		if !first {
			sum.Write([]byte{','})
		}

		first = false
		sum.Write([]byte(n))
	}

	return hex.EncodeToString(binary.LittleEndian.AppendUint32(nil, sum.Sum32()))
}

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
	allowed func() error // checks the permission to list the namespace
	pattern string       // compiled for each update, because the program is far larger
	watcher *broker.TopicWatcher
	memory  memory.Charge
	cancel  context.CancelFunc
}

// handleWatch handles WATCH_TOPIC_LIST (protocol version 20).
//
// The response lists the matching persistent topics as GET_TOPICS_OF_NAMESPACE does, or none if the
// request has the current hash. WATCH_TOPIC_UPDATE then reports created and deleted topics.
// Repeating an ID replaces the watcher. It ends when its role has lost the permission.
//
// Deviations: rapid changes are merged into one update, which may follow the response to the
// request that caused them. A slow watcher that has missed events gets all names as new and finds
// deletions by polling. A pattern that Go's regexp package does not support yields NotAllowedError,
// on which clients fall back to polling.
func (h *topicListHandler) handleWatch(c *pulsarpb.BaseCommand) error {
	m := c.GetWatchTopicList()
	pattern, err := h.checkWatch(m)
	if err != nil {
		h.s.failRequest(listOperation(m.GetNamespace()), m.GetRequestId(), err)
		return nil
	}

	charge, err := h.s.reader.reserve(watcherBytes, "a watcher")
	if err != nil {
		_, text := mapError(err)
		h.s.failRequest(listOperation(m.GetNamespace()), m.GetRequestId(),
			fmt.Errorf("%w: %s: %s", edge.ErrLimit, unableToWatch, text))
		return nil
	}
	defer charge.Release()

	// Build one list at a time; see handleGetTopics.
	if err := h.s.reader.pause(func() error { return h.s.srv.listLock.Acquire(h.s.ctx) }); err != nil {
		return err
	}

	defer h.s.srv.listLock.Release()

	all, watcher := h.s.srv.broker.Watch(m.GetNamespace())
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
	role := h.s.auth.role
	namespace := m.GetNamespace()
	tenant, _, _ := strings.Cut(namespace, "/")
	allowed := func() error {
		return h.s.srv.broker.Authorizer().AllowNamespace(role, "watchTopicList", tenant, namespace)
	}
	h.startWatch(&topicWatch{
		s:       h.s,
		id:      m.GetWatcherId(),
		allowed: allowed,
		pattern: pattern.String(),
		watcher: watcher,
		memory:  charge,
	})
	charge = memory.Charge{} // now owned by the watcher

	return nil
}

const unableToWatch = "Unable to create topic list watcher"

// checkWatch validates and authorizes a WATCH_TOPIC_LIST command and compiles its pattern.
func (h *topicListHandler) checkWatch(m *pulsarpb.CommandWatchTopicList) (*regexp.Regexp, error) {
	if err := h.authorizeList("watchTopicList", m.GetNamespace()); err != nil {
		return nil, err
	}

	// Pulsar 4.0.7 counts the scheme's length only in GET_TOPICS_OF_NAMESPACE
	text := withoutScheme(m.GetTopicsPattern())
	if utf8.RuneCountInString(text) > maxPattern {
		return nil, fmt.Errorf("%w: %s: Pattern longer than maximum: %d", edge.ErrNotAllowed, unableToWatch, maxPattern)
	}

	if _, replaces := h.watches[m.GetWatcherId()]; !replaces && len(h.watches) >= maxWatchersPerConnection {
		return nil, fmt.Errorf("%w: %s: at most %d per connection",
			edge.ErrLimit, unableToWatch, maxWatchersPerConnection)
	}

	if len(m.GetNamespace()) > maxName {
		return nil, fmt.Errorf("%w: %s: the namespace is longer than %d bytes",
			edge.ErrNotAllowed, unableToWatch, maxName)
	}

	err := h.s.srv.broker.Pressure().CheckQuota(h.s.srv.watchers, h.s.holder.Owner(), 1, "topic list watchers",
		"close some pattern consumers")
	if err != nil {
		return nil, fmt.Errorf("%w: %s: at most %d per broker", edge.ErrLimit, unableToWatch, maxWatchersPerBroker)
	}

	// This comes last, because it costs far more than the other checks.
	pattern, err := compileAnchored(text)
	if err != nil {
		return nil, fmt.Errorf("%w: %s: unsupported pattern", edge.ErrNotAllowed, unableToWatch)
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
	owner := h.s.holder.Owner()
	h.s.srv.watchers.Add(owner, 1)
	h.s.requests.Go(func() {
		defer h.s.recoverPanic()
		defer h.s.srv.watchers.Add(owner, -1)
		defer w.watcher.Stop()
		defer w.memory.Release()

		for w.await(ctx) && w.allowed() == nil {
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
		if !async.Sleep(ctx, congestionPollInterval) {
			return false
		}
	}

	return ctx.Err() == nil
}

// sendUpdate sends the pending changes, split into several commands if necessary.
func (w *topicWatch) sendUpdate(ctx context.Context) {
	if w.s.srv.listLock.Acquire(ctx) != nil {
		return // canceled
	}

	defer w.s.srv.listLock.Release()

	changes, all, missed := w.watcher.Events()
	pattern := regexp.MustCompile(w.pattern) // handleWatch has compiled it before
	created, deleted := netChanges(changes, pattern)
	if len(created)+len(deleted) == 0 && !missed {
		return
	}

	names := filterTopics(all, pulsarpb.CommandGetTopicsOfNamespace_PERSISTENT, pattern)
	hash := topicsHash(fullNames(names))
	if missed {
		created = names
		deleted = nil
	}

	limit := w.s.srv.opts.MaxMessageSize
	for len(created)+len(deleted) > 0 {
		var createdPart, deletedPart []edge.TopicName
		createdPart, created = cutList(created, limit/2)
		deletedPart, deleted = cutList(deleted, limit/2)
		lease, err := w.s.srv.broker.Memory().Acquire(ctx, memory.PoolRead,
			int64(2*(listBytes(createdPart)+listBytes(deletedPart))))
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
	created = filterTopics(created, mode, pattern)
	deleted = filterTopics(deleted, mode, pattern)
	slices.SortFunc(created, edge.TopicName.Compare)
	slices.SortFunc(deleted, edge.TopicName.Compare)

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
