package topics

import (
	"fmt"
	"net/http"
	"strconv"

	"wayside/edge"
	"wayside/edge/admin/rest"
	"wayside/edge/topic"
)

// backlogRoutes registers the search by time and the analysis of backlogs. Sizes are exact, whereas
// Pulsar estimates them from the average entry size.
func (s *messageService) backlogRoutes(rt *rest.Router) {
	rt.HandleTopic("GET", "/messageid/{timestamp}", rest.Consume, s.messageIDByTime)
	rt.HandleTopic("PUT", "/backlogSize", rest.Consume, s.backlogSize)
	rt.HandleSubscription("POST", "/analyzeBacklog", rest.Subscribe, s.analyzeBacklog)
}

// messageIDByTime returns the first message published at or after a time. If there is none, it
// returns the ID that the next message will get.
func (s *messageService) messageIDByTime(r *http.Request, name edge.TopicName) (any, error) {
	if s.IsPartitioned(name) {
		return nil, rest.Errorf(http.StatusMethodNotAllowed,
			"Get message ID by timestamp on a partitioned topic is not allowed, please try do it on specific topic partition")
	}

	ms, err := strconv.ParseInt(r.PathValue("timestamp"), 10, 64)
	if err != nil {
		return nil, rest.Errorf(http.StatusNotFound, "%q is not a timestamp", r.PathValue("timestamp"))
	}

	return s.Query(r, name, func(t *topic.Topic) (any, error) {
		p, err := t.FindByTime(ms)
		return newMessageID(name, p), err
	})
}

// backlogSize returns the number of bytes stored after a message.
func (s *messageService) backlogSize(r *http.Request, name edge.TopicName) (any, error) {
	if s.IsPartitioned(name) {
		return nil, rest.Errorf(http.StatusMethodNotAllowed,
			"calculate backlog size is not allowed for partitioned-topic")
	}

	at := resetPosition{position: edge.Earliest}
	if _, err := rest.DecodeBody(r, &at); err != nil {
		return nil, err
	}

	return s.Query(r, name, func(t *topic.Topic) (any, error) {
		ledgers := t.Ledgers()
		return ledgers.BytesBetween(edge.Max(at.position, ledgers.Start().Before()), ledgers.End()), nil
	})
}

// analyzeBacklog counts a subscription's backlog. The parameters waysideFrom and waysideTo, each
// "ledger:entry" and inclusive, restrict it to a range.
func (s *messageService) analyzeBacklog(r *http.Request, name edge.TopicName, subscription string) (any, error) {
	if s.IsPartitioned(name) {
		return nil, rest.Errorf(http.StatusMethodNotAllowed, "Analyze backlog on a partitioned topic is not allowed")
	}

	within := edge.Range{Last: edge.Latest}
	for param, p := range map[string]*edge.Position{"waysideFrom": &within.First, "waysideTo": &within.Last} {
		if text := r.URL.Query().Get(param); text != "" {
			if _, err := fmt.Sscanf(text, "%d:%d", &p.Ledger, &p.Entry); err != nil {
				return nil, rest.Errorf(http.StatusPreconditionFailed, "Parameter %s must be ledger:entry", param)
			}
		}
	}

	var b topic.Backlog
	err := s.WithTopic(r.Context(), name, func(t *topic.Topic) (err error) {
		b, err = t.Subscriptions().Analyze(r.Context(), subscription, within)
		return err
	})
	response := map[string]any{
		"entries":                   b.Entries,
		"filterAcceptedEntries":     b.Entries,
		"filterRejectedEntries":     0,
		"filterRescheduledEntries":  0,
		"messages":                  b.Messages,
		"filterAcceptedMessages":    b.Messages,
		"filterRejectedMessages":    0,
		"filterRescheduledMessages": 0,
		"aborted":                   b.Truncated,
	}
	if b.Entries > 0 {
		response["firstMessageId"] = b.First.String()
		response["lastMessageId"] = b.Last.String()
	}

	return response, err
}
