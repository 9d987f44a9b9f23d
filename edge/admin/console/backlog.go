package console

import (
	"context"
	"slices"

	"wayside/edge"
	"wayside/edge/admin/rest"
)

// listedTopic is a topic with the queues of the MQTT routes that read it. Their backlogs count as its own.
type listedTopic struct {
	edge.TopicSummary
	queues []edge.TopicSummary
}

// listedTopics returns the stored topics that listings show. See broker.Broker.WaitingSummaries for their backlogs.
func (s *service) listedTopics() (topics []listedTopic) {
	summaries := s.Broker.WaitingSummaries()
	queues := map[edge.TopicName][]edge.TopicSummary{}
	for _, summary := range summaries {
		if summary.Name.IsRouteQueue() {
			source := summary.Name.Source()
			queues[source] = append(queues[source], summary)
		}
	}

	for _, summary := range summaries {
		if !summary.Name.IsRouteQueue() {
			topics = append(topics, listedTopic{summary, queues[summary.Name]})
		}
	}

	return topics
}

// listedTopic returns one of listedTopics. A non-persistent topic has only its name.
func (s *service) listedTopic(name edge.TopicName) *listedTopic {
	topics := append(s.listedTopics(), listedTopic{TopicSummary: edge.TopicSummary{Name: name}})
	return &topics[slices.IndexFunc(topics, func(t listedTopic) bool { return t.Name == name })]
}

// sizes returns the bytes of the backlog, and of all stored messages.
func (t *listedTopic) sizes() (backlog, stored int64) {
	backlog = t.BacklogBytes
	stored = t.Bytes
	for i := range t.queues {
		backlog += t.queues[i].BacklogBytes
		stored += t.queues[i].Bytes
	}

	return backlog, stored
}

// backlogMessages returns the backlog of the slowest subscription, or that of the queues if it is larger. count
// returns the backlog of one log.
func (t *listedTopic) backlogMessages(count func(*edge.TopicSummary) (int64, bool)) (messages int64, exact bool) {
	messages, exact = count(&t.TopicSummary)
	var queued int64
	for i := range t.queues {
		n, ok := count(&t.queues[i])
		queued += n
		exact = exact && ok
	}

	return max(messages, queued), exact
}

// topicStatus describes a topic without loading it. It may read from the store until ctx ends.
func (s *service) topicStatus(ctx context.Context, t *listedTopic) TopicStatus {
	status := TopicStatus{
		Name:          t.Name.String(),
		Entries:       t.Entries,
		Subscriptions: t.Subscriptions,
		LastAppend:    t.lastAppend(),
	}
	status.BacklogBytes, status.StoredBytes = t.sizes()
	messages, exact := t.backlogMessages(func(log *edge.TopicSummary) (int64, bool) {
		if open := s.Broker.Loaded(log.Name); open != nil {
			return open.Subscriptions().LargestBacklog(ctx), ctx.Err() == nil
		}

		return s.Broker.EstimateBacklog(log)
	})
	status.BacklogMessages = messages
	status.BacklogEstimated = !exact

	return status
}

// lastAppend returns the time of the last message in RFC 3339, or "" if there was none.
func (t *listedTopic) lastAppend() string {
	if t.LastAppend <= 0 {
		return ""
	}

	return rest.FormatMillis(t.LastAppend)
}
