package broker

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"wayside/edge"
	"wayside/edge/topic"
)

const (
	// maxSavedBacklogs limits savedBacklogs to about 300 KiB.
	maxSavedBacklogs = 2048
	// countTimeout bounds the disk read that counts the backlog of a topic before it is unloaded.
	countTimeout = time.Second
)

// savedBacklogs holds the backlogs of unloaded topics, in messages. An entry is valid until its
// topic is loaded again.
type savedBacklogs struct {
	mu       sync.Mutex // leaf
	messages map[edge.TopicName]int64
}

func (s *savedBacklogs) get(name edge.TopicName) (messages int64, ok bool) {
	s.mu.Lock()
	defer s.mu.Unlock()

	messages, ok = s.messages[name]

	return messages, ok
}

// save counts the backlog of a sealed topic.
func (s *savedBacklogs) save(ctx context.Context, t *topic.Topic) {
	ctx, cancel := context.WithTimeout(ctx, countTimeout)
	defer cancel()

	messages := t.Subscriptions().LargestBacklog(ctx)
	if messages == 0 || ctx.Err() != nil {
		return
	}

	s.mu.Lock()
	defer s.mu.Unlock()

	if s.messages == nil || len(s.messages) == maxSavedBacklogs {
		s.messages = map[edge.TopicName]int64{}
	}

	s.messages[t.Name()] = messages
}

func (s *savedBacklogs) remove(name edge.TopicName) {
	s.mu.Lock()
	defer s.mu.Unlock()

	delete(s.messages, name)
}

// WaitingSummaries is like SummariesWithQueues, but BacklogBytes and Subscriptions are those of
// topic.SubscriptionSet.Waiting. The broker's own readers keep their topics loaded, so it loads none.
func (b *Broker) WaitingSummaries() []edge.TopicSummary {
	summaries := b.SummariesWithQueues()
	for i := range summaries {
		s := &summaries[i]
		if t := b.topics.loaded(s.Name); t != nil {
			s.BacklogBytes, s.Subscriptions = t.Subscriptions().Waiting()
		}
	}

	return summaries
}

// EstimateBacklog returns the number of messages that the slowest subscription of a topic has not
// acknowledged, without reading from the store. exact is false if it had to assume that all
// messages have the same size.
func (b *Broker) EstimateBacklog(summary *edge.TopicSummary) (messages int64, exact bool) {
	if messages, ok := b.backlogs.get(summary.Name); ok {
		return messages, true
	}

	if summary.BacklogBytes <= 0 || summary.Bytes <= 0 {
		return 0, true
	}

	return max(int64(float64(summary.Messages)*float64(summary.BacklogBytes)/float64(summary.Bytes)+0.5), 1), false
}

// CountBacklog is like EstimateBacklog, but reads from the store until ctx ends to get an exact
// count. If the topic is not loaded and was not counted when it was unloaded, CountBacklog loads it
// and unloads it again.
func (b *Broker) CountBacklog(ctx context.Context, summary *edge.TopicSummary) (messages int64, exact bool) {
	name := summary.Name
	if t := b.topics.loaded(name); t != nil {
		return t.Subscriptions().LargestBacklog(ctx), ctx.Err() == nil
	}

	messages, exact = b.EstimateBacklog(summary)
	if exact || ctx.Err() != nil {
		return messages, exact
	}

	var counted int64 // not a result: after ctx ends, the detached work may still write it
	err := b.tasks.RunDetached(ctx, func(ctx context.Context) error {
		t, err := b.Open(ctx, name, MustExist)
		if err == nil {
			counted = t.Subscriptions().LargestBacklog(ctx)
			b.monitor.unloadIdle(t, time.Now(), -1)
		}

		return err
	})
	if err != nil {
		return messages, false
	}

	return counted, true
}

// SystemCursors is topic.SubscriptionSet.SystemCursors for a topic that need not be loaded. It does
// not load the topic, but may wait for the store. A topic that does not exist has no cursors.
func (b *Broker) SystemCursors(
	ctx context.Context, name edge.TopicName, prefix string,
) (map[string]edge.CursorState, error) {
	if !b.topics.hasHandle(name) {
		all, err := b.store.Cursors(name)
		maps.DeleteFunc(all, func(name string, _ edge.CursorState) bool { return !strings.HasPrefix(name, prefix) })
		return all, err
	}

	t, err := b.Open(ctx, name, MustExist)
	if errors.Is(err, edge.ErrTopicNotFound) {
		return nil, nil
	}

	if err != nil {
		return nil, err
	}

	return t.Subscriptions().SystemCursors(prefix), nil
}

// EachCursor calls visit for each stored subscription whose name starts with prefix. It loads no topic, but
// waits for the store. It continues after an error, and returns the first.
func (b *Broker) EachCursor(
	ctx context.Context, prefix string, visit func(edge.TopicName, string, *edge.CursorState),
) (first error) {
	for _, s := range b.Summaries() {
		if s.Subscriptions == 0 {
			continue
		}

		cursors, err := b.SystemCursors(ctx, s.Name, prefix)
		for _, name := range slices.Sorted(maps.Keys(cursors)) {
			visit(s.Name, name, new(cursors[name]))
		}

		first = cmp.Or(first, err)
	}

	return first
}

// Loaded returns a topic if it is loaded, and otherwise nil. It does not block.
func (b *Broker) Loaded(name edge.TopicName) *topic.Topic { return b.topics.loaded(name) }
