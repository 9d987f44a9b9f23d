package topics

import (
	"errors"
	"net/http"
	"strconv"

	"wayside/edge"
	"wayside/edge/admin/rest"
	"wayside/edge/topic"
)

// expiryRoutes registers the endpoints that expire messages by age or position, or skip them.
//
// If there is nothing to expire, the status is 409. A request for all subscriptions reports the
// first such subscription and still expires the messages of the others. It skips the uplink's
// subscriptions, whose messages expire only if a request names the subscription.
func (s *subscriptionService) expiryRoutes(rt *rest.Router) {
	rt.HandleSubscription("POST", "/expireMessages/{seconds}", rest.ManageSubscription, s.expire)
	rt.HandleSubscription("POST", "/expireMessages", rest.ManageSubscription, s.expireUpTo)
	rt.HandleSubscription("POST", "/skip/{n}", rest.ManageSubscription, s.skip)
	rt.HandleTopic("POST", "/all_subscription/expireMessages/{seconds}", rest.Consume, s.expireAll)
}

func (s *subscriptionService) expire(r *http.Request, name edge.TopicName, subscription string) (any, error) {
	seconds, err := secondsParam(r)
	if err != nil {
		return nil, err
	}

	return nil, s.ForEachPartition(r, name, subscription, func(t *topic.Topic) error {
		return expiryError(t.Subscriptions().Expire(r.Context(), subscription, seconds),
			"timestamp", t.Name(), subscription)
	})
}

func secondsParam(r *http.Request) (int64, error) {
	seconds, err := strconv.ParseInt(r.PathValue("seconds"), 10, 32)
	if err != nil {
		return 0, rest.Errorf(http.StatusNotFound, "%q is not a number of seconds", r.PathValue("seconds"))
	}

	return seconds, nil
}

// expiryError replaces edge.ErrNothingToExpire with Pulsar's text. by is "timestamp" or "position".
func expiryError(err error, by string, name edge.TopicName, subscription string) error {
	if !errors.Is(err, edge.ErrNothingToExpire) {
		return err
	}

	detail := "subscription almost catch  up. If it's performed on a partitioned topic operation might succeeded on" +
		" other partitions, please check stats of individual partition."
	if by == "position" {
		detail = "invalid message position provided."
	}

	return rest.Errorf(http.StatusConflict,
		"Expire message by %s not issued on topic %s for subscription %s due to ongoing message expiration"+
			" not finished or %s", by, name, subscription, detail)
}

func (s *subscriptionService) expireUpTo(r *http.Request, name edge.TopicName, subscription string) (any, error) {
	if s.IsPartitioned(name) {
		return nil, rest.Errorf(http.StatusMethodNotAllowed,
			"Expire message at position is not supported for partitioned-topic")
	}

	at, err := decodePosition(r)
	if err != nil {
		return nil, err
	}

	upTo := at.position
	if at.excluded {
		upTo = upTo.Before()
	}

	err = s.WithTopic(r.Context(), name, func(t *topic.Topic) error {
		return t.Subscriptions().ExpireUpTo(r.Context(), subscription, upTo)
	})

	return nil, expiryError(err, "position", name, subscription)
}

func (s *subscriptionService) expireAll(r *http.Request, name edge.TopicName) (any, error) {
	seconds, err := secondsParam(r)
	if err != nil {
		return nil, err
	}

	return nil, s.ForEachPartition(r, name, "", func(t *topic.Topic) (nothingExpired error) {
		for _, sub := range t.Subscriptions().Names() {
			if t.ExemptFromTTL(sub) || sub == edge.CompactionSubscription ||
				s.Broker.Authorizer().AllowManage(rest.Role(r), t.Name(), sub) != nil {
				continue
			}

			err := t.Subscriptions().Expire(r.Context(), sub, seconds)
			if errors.Is(err, edge.ErrNothingToExpire) && nothingExpired == nil {
				nothingExpired = expiryError(err, "timestamp", t.Name(), sub)
			} else if err != nil && nothingExpired == nil {
				return err
			}
		}

		return nothingExpired
	})
}

func (s *subscriptionService) skip(r *http.Request, name edge.TopicName, subscription string) (any, error) {
	if s.IsPartitioned(name) {
		return nil, rest.Errorf(http.StatusMethodNotAllowed, "Skip messages on a partitioned topic is not allowed")
	}

	n, err := strconv.ParseInt(r.PathValue("n"), 10, 32)
	if err != nil {
		return nil, rest.Errorf(http.StatusNotFound, "%q is not a number of messages", r.PathValue("n"))
	}

	return nil, s.WithTopic(r.Context(), name, func(t *topic.Topic) error {
		return t.Subscriptions().Skip(r.Context(), subscription, int(n))
	})
}
