package admin

import (
	"net/http"
	"strconv"

	"wayside/edge"
	"wayside/edge/topic"
)

// inspectRoutes: where a time is in a topic, and what a backlog holds (protocol 5.2, captures
// curl-subscriptions and curl-topics). Sizes are exact here, where the reference estimates
// them by the average.
func (s *Server) inspectRoutes(domain string) {
	s.handleTopic(domain, "GET", "/messageid/{timestamp}", s.messageAt)
	s.handleTopic(domain, "PUT", "/backlogSize", s.backlogSize)
	s.handleSubscription(domain, "POST", "/subscription/{subscription}/analyzeBacklog", s.analyze)
}

// messageAt is the first message that was published at a time or later. Past the end it is
// the one to come.
func (s *Server) messageAt(r *http.Request, name edge.TopicName) (any, error) {
	if _, ok := s.broker.Catalog().Partitions(name); ok {
		return nil, refuse(http.StatusMethodNotAllowed,
			"Get message ID by timestamp on a partitioned topic is not allowed, please try do it on specific topic partition")
	}
	ms, err := strconv.ParseInt(r.PathValue("timestamp"), 10, 64)
	if err != nil {
		return nil, refuse(http.StatusNotFound, "%q is no timestamp", r.PathValue("timestamp"))
	}
	var id messageID
	err = s.withTopic(r.Context(), name, func(t *topic.Topic) error {
		p, err := t.Since(ms)
		id = idOf(name, p)
		return err
	})
	return id, err
}

// backlogSize is how many bytes are stored behind a message.
func (s *Server) backlogSize(r *http.Request, name edge.TopicName) (any, error) {
	if _, ok := s.broker.Catalog().Partitions(name); ok {
		return nil, refuse(http.StatusMethodNotAllowed, "calculate backlog size is not allowed for partitioned-topic")
	}
	at := place{position: edge.Earliest}
	if _, err := body(r, &at); err != nil {
		return nil, err
	}
	var bytes int64
	err := s.withTopic(r.Context(), name, func(t *topic.Topic) error {
		spans := t.Ledgers()
		bytes = spans.BytesBetween(edge.Max(at.position, spans.Start().Before()), spans.End())
		return nil
	})
	return bytes, err
}

func (s *Server) analyze(r *http.Request, name edge.TopicName, subscription string) (any, error) {
	if _, ok := s.broker.Catalog().Partitions(name); ok {
		return nil, refuse(http.StatusMethodNotAllowed, "Analyze backlog on a partitioned topic is not allowed")
	}
	var b topic.Backlog
	err := s.withTopic(r.Context(), name, func(t *topic.Topic) (err error) {
		b, err = t.Analyze(r.Context(), subscription)
		return err
	})
	answer := map[string]any{
		"entries": b.Entries, "filterAcceptedEntries": b.Entries, "filterRejectedEntries": 0, "filterRescheduledEntries": 0,
		"messages": b.Messages, "filterAcceptedMessages": b.Messages, "filterRejectedMessages": 0, "filterRescheduledMessages": 0,
		"aborted": b.Cut,
	}
	if b.Entries > 0 {
		answer["firstMessageId"], answer["lastMessageId"] = b.First.String(), b.Last.String()
	}
	return answer, err
}
