package topics

import (
	"encoding/json"
	"errors"
	"math"
	"net/http"
	"slices"
	"strconv"

	"wayside/edge"
	"wayside/edge/admin/internal/backend"
	"wayside/edge/admin/rest"
	"wayside/edge/topic"
)

// subscriptionRoutes registers the life cycle of subscriptions and cursor resets. Creating a
// subscription also creates its topic if automatic creation is enabled. A reset works like SEEK: it
// accepts any time or ID, and it disconnects the consumers. skip_all leaves them connected.
func (s *subscriptionService) subscriptionRoutes(rt *rest.Router) {
	rt.HandleTopic("GET", "/subscriptions", rest.Consume, s.listSubscriptions)
	rt.HandleSubscription("PUT", "", rest.ManageSubscription, s.createSubscription)
	rt.HandleSubscription("DELETE", "", rest.ManageSubscription, s.deleteSubscription)
	rt.HandleSubscription("POST", "/resetcursor/{timestamp}", rest.ManageSubscription, s.resetToTime)
	rt.HandleSubscription("POST", "/resetcursor", rest.ManageSubscription, s.resetToID)
	rt.HandleSubscription("POST", "/skip_all", rest.ManageSubscription, s.skipAll)
}

func (s *subscriptionService) listSubscriptions(r *http.Request, name edge.TopicName) (any, error) {
	names := []string{}
	err := s.ForEachPartition(r, name, "", func(t *topic.Topic) error {
		names = append(names, t.Subscriptions().Names()...)
		return nil
	})
	slices.Sort(names)

	return slices.Compact(names), err
}

// resetPosition is the position in a request body at which a subscription starts.
type resetPosition struct {
	position   edge.Position
	excluded   bool              // start after position
	batch      bool              // the ID is that of a message in a batch
	properties map[string]string // properties of a new subscription
}

// UnmarshalJSON accepts "earliest", "latest" or the message ID object of Pulsar's clients.
func (p *resetPosition) UnmarshalJSON(data []byte) error {
	var word string
	if json.Unmarshal(data, &word) == nil {
		switch word {
		case "earliest":
			p.position = edge.Earliest
		case "latest":
			p.position = edge.Latest
		default:
			return errors.New(`a position must be a message ID object, "earliest" or "latest"`)
		}

		return nil
	}

	var id struct {
		Ledger     rest.Int          `json:"ledgerId"`
		Entry      rest.Int          `json:"entryId"`
		BatchIndex *rest.Int         `json:"batchIndex"`
		Excluded   bool              `json:"isExcluded"`
		Properties map[string]string `json:"properties"`
	}
	if err := rest.UnmarshalKnown(data, &id); err != nil {
		return err
	}

	p.position = edge.Position{Ledger: int64(id.Ledger), Entry: int64(id.Entry)}
	if p.position.Ledger == math.MaxInt64 { // old clients truncate the entry ID of "latest"
		p.position = edge.Latest
	}

	p.excluded = id.Excluded
	p.properties = id.Properties
	p.batch = id.BatchIndex != nil && *id.BatchIndex >= 0

	return nil
}

// decodePosition reads a body that must be a position.
func decodePosition(r *http.Request) (p resetPosition, err error) {
	present, err := rest.DecodeBody(r, &p)
	if err == nil && !present {
		err = rest.Errorf(http.StatusBadRequest, "Body must be a message ID")
	}

	return p, err
}

// firstEntry returns the first entry to deliver. Excluding one message of a batch does not exclude
// its entry.
func (p resetPosition) firstEntry() edge.Position {
	isEntry := p.position != edge.Latest && p.position != edge.Earliest
	if isEntry && p.excluded && !p.batch {
		return p.position.Next()
	}

	return p.position
}

func (s *subscriptionService) createSubscription(
	r *http.Request, name edge.TopicName, subscription string,
) (any, error) {
	if err := s.Broker.Authorizer().AllowConsume(rest.Role(r), name, subscription); err != nil {
		return nil, err
	}

	at := resetPosition{position: edge.Latest}
	if _, err := rest.DecodeBody(r, &at); err != nil {
		return nil, err
	}

	create := s.Broker.AutoCreates(name)
	for _, n := range s.Expand(name) {
		err := s.Broker.WithTopic(r.Context(), n, create, func(t *topic.Topic) error {
			return t.Subscriptions().CreateWithProperties(r.Context(), subscription, at.firstEntry(), at.properties)
		})
		err = rest.Reword(err, edge.ErrExists, "Subscription already exists for topic")
		if errors.Is(err, edge.ErrNotAllowed) && n.IsPersistent() { // the topic has reached its subscription limit
			err = rest.Errorf(http.StatusConflict, "Exceed the maximum number of subscriptions of the topic: %s", n)
		}

		if errors.Is(err, edge.ErrTopicNotFound) && !create {
			err = rest.Errorf(http.StatusPreconditionFailed, "Topic does not exist and cannot be auto-created")
		}

		if err != nil {
			return nil, err
		}
	}

	return nil, nil
}

func (s *subscriptionService) deleteSubscription(
	r *http.Request, name edge.TopicName, subscription string,
) (any, error) {
	partitioned := s.IsPartitioned(name)
	deleted := false
	for _, n := range s.Expand(name) {
		err := s.WithTopic(r.Context(), n, func(t *topic.Topic) error {
			return t.Subscriptions().Delete(r.Context(), subscription, rest.BoolParam(r, "force"))
		})
		switch {
		case err == nil:
			deleted = true
		case !partitioned || !backend.IsGone(err):
			return nil, rest.SubscriptionError(err, n, subscription)
		}
	}

	if !deleted {
		return nil, rest.Errorf(http.StatusNotFound, "Subscription not found")
	}

	return nil, nil
}

func (s *subscriptionService) resetToTime(r *http.Request, name edge.TopicName, subscription string) (any, error) {
	ms, err := strconv.ParseInt(r.PathValue("timestamp"), 10, 64)
	if err != nil {
		return nil, rest.Errorf(http.StatusNotFound, "%q is not a timestamp", r.PathValue("timestamp"))
	}

	return nil, s.reset(r, name, subscription, edge.SeekTarget{Time: ms, ByTime: true})
}

func (s *subscriptionService) resetToID(r *http.Request, name edge.TopicName, subscription string) (any, error) {
	if s.IsPartitioned(name) {
		return nil, rest.Errorf(http.StatusMethodNotAllowed,
			"Reset-cursor at position is not allowed for partitioned-topic")
	}

	to, err := decodePosition(r)
	if err != nil {
		return nil, err
	}

	return nil, s.reset(r, name, subscription, edge.SeekTarget{Position: to.firstEntry()})
}

func (s *subscriptionService) skipAll(r *http.Request, name edge.TopicName, subscription string) (any, error) {
	return nil, s.ForEachPartition(r, name, subscription, func(t *topic.Topic) error {
		return t.Subscriptions().SkipAll(r.Context(), subscription)
	})
}

func (s *subscriptionService) reset(
	r *http.Request, name edge.TopicName, subscription string, to edge.SeekTarget,
) error {
	return s.ForEachPartition(r, name, subscription, func(t *topic.Topic) error {
		return t.Subscriptions().Reset(r.Context(), subscription, to)
	})
}
