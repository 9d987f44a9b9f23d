package topics

import (
	"maps"
	"net/http"
	"slices"
	"strconv"

	"wayside/edge"
	"wayside/edge/admin/rest"
	"wayside/edge/catalog"
	"wayside/edge/topic"
	"wayside/edge/txn"
)

// transactionRoutes registers the state of the only coordinator, whose ID is 0, of open
// transactions, and of transaction buffers and pending acknowledgements. Pulsar's endpoints for its
// internal transaction logs do not exist here.
func (s *txnService) transactionRoutes(rt *rest.Router) {
	const root = " /admin/v3/transactions/"
	rt.Handle("GET"+root+"coordinators", rest.Superuser, func(r *http.Request) (any, error) {
		return []any{map[string]any{"id": 0, "brokerServiceUrl": s.Addresses(r).PulsarURL()}}, nil
	})
	rt.Handle("GET"+root+"coordinatorStats", rest.Superuser, s.coordinatorStats)
	rt.Handle("GET"+root+"slowTransactions/{timeout}", rest.Superuser, s.slowTransactions)
	rt.Handle("GET"+root+"transactionMetadata/{most}/{least}", rest.Authenticated, s.getTransaction)
	rt.Handle("POST"+root+"abortTransaction/{most}/{least}", rest.TxnOwner, s.abortTransaction)
	const topicPath = "/{tenant}/{namespace}/{topic}"
	rt.Handle("GET"+root+"transactionBufferStats"+topicPath, rest.TenantAdmin,
		s.topicTxnStats(func(t *topic.Topic, _ string) any {
			stats := t.Stats()

			return map[string]any{
				"state": "Ready", "maxReadPosition": t.ReadLimit().String(), "ongoingTxnSize": stats.Transactions,
				"totalAbortedTransactions": stats.Aborted,
			}
		}))
	rt.Handle("GET"+root+"pendingAckStats"+topicPath+"/{subscription}", rest.TenantAdmin,
		s.topicTxnStats(func(t *topic.Topic, sub string) any {
			n := 0
			for _, info := range s.Broker.Coordinator().All() {
				if slices.Contains(info.Subscriptions, txn.Member{Topic: t.Name().String(), Subscription: sub}) {
					n++
				}
			}

			state := "None" // Pulsar's state before the first transaction
			if n > 0 {
				state = "Ready"
			}

			return map[string]any{"state": state, "ongoingTxnSize": n}
		}))
}

// topicTxnStats returns a handler that answers with the result of stats for the topic and, if the
// path has one, the subscription.
func (s *txnService) topicTxnStats(stats func(t *topic.Topic, subscription string) any) rest.Handler {
	return func(r *http.Request) (value any, err error) {
		name, err := rest.TopicName(r)
		if err != nil {
			return nil, err
		}

		sub := r.PathValue("subscription")
		value, err = s.Query(r, name, func(t *topic.Topic) (any, error) {
			if sub != "" && !slices.Contains(t.Subscriptions().Names(), sub) {
				return nil, edge.ErrSubscriptionNotFound
			}

			return stats(t, sub), nil
		})

		return value, rest.SubscriptionError(err, name, sub)
	}
}

// coordinatorParam reports whether the query names a coordinator, and returns an error if that is
// not coordinator 0.
func coordinatorParam(r *http.Request) (named bool, err error) {
	id := r.URL.Query().Get("coordinatorId")
	if id != "" && id != "0" {
		return true, rest.Errorf(http.StatusNotFound, "Transaction coordinator not found! coordinator id : %s", id)
	}

	return id != "", nil
}

func (s *txnService) coordinatorStats(r *http.Request) (any, error) {
	named, err := coordinatorParam(r)
	if err != nil {
		return nil, err
	}

	all := s.Broker.Coordinator().All()
	last := uint64(0)
	for i := range all {
		last = max(last, all[i].ID.Least)
	}

	stats := map[string]any{"state": "Ready", "leastSigBits": last, "ongoingTxnSize": len(all)}
	if named {
		return stats, nil
	}

	return map[string]any{"0": stats}, nil
}

// slowTransactions returns the transactions that have been open for longer than the timeout in
// milliseconds.
func (s *txnService) slowTransactions(r *http.Request) (any, error) {
	if _, err := coordinatorParam(r); err != nil {
		return nil, err
	}

	ms, err := strconv.ParseInt(r.PathValue("timeout"), 10, 64)
	if err != nil {
		return nil, rest.Errorf(http.StatusNotFound, "%q is not a number", r.PathValue("timeout"))
	}

	slow := map[string]transactionMetadata{}
	for _, info := range s.Broker.Coordinator().All() {
		if s.Broker.Options().Clock().Sub(info.Opened).Milliseconds() > ms {
			slow[info.ID.String()] = newTransactionMetadata(&info)
		}
	}

	return slow, nil
}

func (s *txnService) abortTransaction(r *http.Request) (any, error) {
	id, err := rest.TxnID(r)
	if err != nil {
		return nil, err
	}

	ended := make(chan error, 1)
	s.Broker.Coordinator().End(id, false, func(err error) { ended <- err })

	select {
	case err = <-ended:
		return nil, transactionError(err, id)
	case <-r.Context().Done():
		return nil, r.Context().Err()
	}
}

func transactionError(err error, id edge.TxnID) error {
	err = rest.Reword(err, edge.ErrTxnCoordinator, "Transaction coordinator with id %d not found!", id.Most)
	return rest.Reword(err, edge.ErrTxnNotFound, "The transaction with this txdID `%v`not found ", id)
}

// transactionMetadata is the JSON form of a transaction in Pulsar's admin API.
type transactionMetadata struct {
	ID       string                         `json:"txnId"`
	Status   string                         `json:"status"`
	Opened   int64                          `json:"openTimestamp"` // Unix milliseconds
	Timeout  int64                          `json:"timeoutAt"`     // milliseconds after Opened
	Produced map[string]struct{}            `json:"producedPartitions"`
	Acked    map[string]map[string]struct{} `json:"ackedPartitions"`
}

// getTransaction lists only the topics on which the client has a permission, whereas Pulsar lists
// all.
func (s *txnService) getTransaction(r *http.Request) (any, error) {
	id, err := rest.TxnID(r)
	if err != nil {
		return nil, err
	}

	info, err := s.Broker.Coordinator().Info(id)
	if err != nil {
		return nil, transactionError(err, id)
	}

	hidden := func(topic string) bool {
		name, err := edge.ParseTopicName(topic)
		return err != nil ||
			s.Broker.Authorizer().Allow(rest.Role(r), "", name, catalog.Produce, catalog.Consume) != nil
	}
	state := newTransactionMetadata(&info)
	maps.DeleteFunc(state.Produced, func(topic string, _ struct{}) bool { return hidden(topic) })
	maps.DeleteFunc(state.Acked, func(topic string, _ map[string]struct{}) bool { return hidden(topic) })

	return state, nil
}

func newTransactionMetadata(info *txn.Info) transactionMetadata {
	state := transactionMetadata{
		ID:       info.ID.String(),
		Status:   info.State.String(),
		Opened:   info.Opened.UnixMilli(),
		Timeout:  info.Timeout.Milliseconds(),
		Produced: map[string]struct{}{},
		Acked:    map[string]map[string]struct{}{},
	}
	for _, topic := range info.Topics {
		state.Produced[topic] = struct{}{}
	}

	for _, sub := range info.Subscriptions {
		if state.Acked[sub.Topic] == nil {
			state.Acked[sub.Topic] = map[string]struct{}{}
		}

		state.Acked[sub.Topic][sub.Subscription] = struct{}{}
	}

	return state
}
