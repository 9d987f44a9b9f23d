package pulsar

import (
	"fmt"
	"time"

	"google.golang.org/protobuf/proto"

	"wayside/edge"
	"wayside/edge/txn"
	"wayside/wire"
	"wayside/wire/pulsarpb"
)

// txnHandler handles the transaction commands (protocol version 19) for the only coordinator,
// whose ID is 0. Every response, including a failure, has both halves of the transaction ID,
// because the Java client routes responses by it. Failures are reported in the response's error
// fields. If transactions are disabled, every request gets ERROR with NotAllowedError.
//
// Deviations: ADD_PARTITION_TO_TXN and ADD_SUBSCRIPTION_TO_TXN reject invalid names, whereas Pulsar
// fails in END_TXN and keeps the transaction forever. They also need permission for the topics and
// subscriptions that they add.
type txnHandler struct {
	s *session
}

// Marker returns the entry data of a transaction commit or abort marker, in Pulsar's format.
// Markers are never delivered to clients.
func Marker(meta *edge.EntryMetadata) []byte {
	raw, err := wire.Build(&pulsarpb.MessageMetadata{
		ProducerName: proto.String(""), SequenceId: proto.Uint64(0), PublishTime: proto.Uint64(uint64(meta.PublishTime)),
		MarkerType: &meta.Marker, TxnidLeastBits: &meta.Txn.Least, TxnidMostBits: &meta.Txn.Most,
	}, nil)
	if err != nil { // not expected: all required fields are set
		return nil
	}
	return raw
}

// refuseBrokerCommand rejects END_TXN_ON_PARTITION and END_TXN_ON_SUBSCRIPTION, which only brokers
// send.
func (h *txnHandler) refuseBrokerCommand(c *pulsarpb.BaseCommand) error {
	request := c.GetEndTxnOnSubscription().GetRequestId()
	if c.GetType() == pulsarpb.BaseCommand_END_TXN_ON_PARTITION {
		request = c.GetEndTxnOnPartition().GetRequestId()
	}
	h.refuseDisabled(request)
	return nil
}

func (h *txnHandler) refuseDisabled(request uint64) {
	h.s.refuseRequest(operation{name: "transaction request"}, request, pulsarpb.ServerError_NotAllowedError, txn.DisabledMessage)
}

// checkEnabled reports whether transactions are enabled. If not, it responds to the request.
func (h *txnHandler) checkEnabled(request uint64) bool {
	if h.s.srv.broker.Options().Transactions {
		return true
	}
	h.refuseDisabled(request)
	return false
}

// errorFields returns the error and message fields of a response, or nils if err is nil.
func (h *txnHandler) errorFields(id edge.TxnID, err error) (*pulsarpb.ServerError, *string) {
	if err == nil {
		return nil, nil
	}
	code, text := h.s.reportError(operation{name: "transaction request", key: "transaction", value: fmt.Sprint(id)}, err)
	return &code, &text
}

func errNoCoordinator(id uint64) error {
	return fmt.Errorf("%w: Transaction coordinator with id %d not found", edge.ErrTxnCoordinator, id)
}

// handleConnectCoordinator handles TC_CLIENT_CONNECT_REQUEST.
func (h *txnHandler) handleConnectCoordinator(c *pulsarpb.BaseCommand) error {
	m := c.GetTcClientConnectRequest()
	if !h.checkEnabled(m.GetRequestId()) {
		return nil
	}
	response := &pulsarpb.CommandTcClientConnectResponse{RequestId: m.RequestId}
	if id := m.GetTcId(); id != 0 {
		_, text := h.s.reportError(operation{name: "transaction request"}, errNoCoordinator(id))
		response.Error, response.Message = pulsarpb.ServerError_ServiceNotReady.Enum(), &text
	} else {
		h.s.srv.coordinatorConnected.Store(true)
	}
	h.s.out.reply(response)
	return nil
}

// handleNewTxn handles NEW_TXN. As in Pulsar, it fails until some client has sent
// TC_CLIENT_CONNECT_REQUEST since startup. Despite its name, txn_ttl_seconds is in milliseconds.
func (h *txnHandler) handleNewTxn(c *pulsarpb.BaseCommand) error {
	m := c.GetNewTxn()
	if !h.checkEnabled(m.GetRequestId()) {
		return nil
	}
	coordinator := m.GetTcId()
	respond := func(id edge.TxnID, err error) {
		r := &pulsarpb.CommandNewTxnResponse{RequestId: m.RequestId, TxnidMostBits: &coordinator}
		r.Error, r.Message = h.errorFields(id, err)
		if err == nil {
			r.TxnidLeastBits = &id.Least
		}
		h.s.out.reply(r)
	}
	if coordinator != 0 || !h.s.srv.coordinatorConnected.Load() {
		respond(edge.TxnID{}, errNoCoordinator(coordinator))
		return nil
	}
	ttl := time.Duration(min(m.GetTxnTtlSeconds(), maxTxnTimeoutMillis)) * time.Millisecond
	h.s.srv.broker.Coordinator().Begin(h.s.holder.Owner(), ttl, respond)
	return nil
}

// maxTxnTimeoutMillis is 100 years. It prevents overflow of time.Duration.
const maxTxnTimeoutMillis = 100 * 365 * 24 * 60 * 60 * 1000

// authorize checks that the client may modify the transaction, produce to topics and consume from
// subs. Invalid names are left for the coordinator to reject.
func (h *txnHandler) authorize(id edge.TxnID, topics []string, subs []txn.Member) error {
	b, role := h.s.srv.broker, h.s.auth.role
	err := b.Coordinator().Allow(role, id)
	for i := 0; err == nil && i < len(topics); i++ {
		if name, parseErr := edge.ParseTopicName(topics[i]); parseErr == nil {
			err = b.Authorizer().AllowProduce(role, "Produce", name)
		}
	}
	for i := 0; err == nil && i < len(subs); i++ {
		if name, parseErr := edge.ParseTopicName(subs[i].Topic); parseErr == nil {
			err = b.Authorizer().AllowConsume(role, name, subs[i].Subscription)
		}
	}
	return err
}

func (h *txnHandler) handleAddPartitions(c *pulsarpb.BaseCommand) error {
	m := c.GetAddPartitionToTxn()
	if !h.checkEnabled(m.GetRequestId()) {
		return nil
	}
	id := edge.TxnID{Most: m.GetTxnidMostBits(), Least: m.GetTxnidLeastBits()}
	respond := func(err error) {
		r := &pulsarpb.CommandAddPartitionToTxnResponse{RequestId: m.RequestId, TxnidMostBits: &id.Most, TxnidLeastBits: &id.Least}
		r.Error, r.Message = h.errorFields(id, err)
		h.s.out.reply(r)
	}
	if err := h.authorize(id, m.GetPartitions(), nil); err != nil {
		respond(err)
		return nil
	}
	h.s.srv.broker.Coordinator().AddTopics(id, m.GetPartitions(), respond)
	return nil
}

func (h *txnHandler) handleAddSubscriptions(c *pulsarpb.BaseCommand) error {
	m := c.GetAddSubscriptionToTxn()
	if !h.checkEnabled(m.GetRequestId()) {
		return nil
	}
	id := edge.TxnID{Most: m.GetTxnidMostBits(), Least: m.GetTxnidLeastBits()}
	subs := make([]txn.Member, 0, len(m.GetSubscription()))
	for _, sub := range m.GetSubscription() {
		subs = append(subs, txn.Member{Topic: sub.GetTopic(), Subscription: sub.GetSubscription()})
	}
	respond := func(err error) {
		r := &pulsarpb.CommandAddSubscriptionToTxnResponse{RequestId: m.RequestId, TxnidMostBits: &id.Most, TxnidLeastBits: &id.Least}
		r.Error, r.Message = h.errorFields(id, err)
		h.s.out.reply(r)
	}
	if err := h.authorize(id, nil, subs); err != nil {
		respond(err)
		return nil
	}
	h.s.srv.broker.Coordinator().AddSubscriptions(id, subs, respond)
	return nil
}

func (h *txnHandler) handleEndTxn(c *pulsarpb.BaseCommand) error {
	m := c.GetEndTxn()
	if !h.checkEnabled(m.GetRequestId()) {
		return nil
	}
	id := edge.TxnID{Most: m.GetTxnidMostBits(), Least: m.GetTxnidLeastBits()}
	respond := func(err error) {
		r := &pulsarpb.CommandEndTxnResponse{RequestId: m.RequestId, TxnidMostBits: &id.Most, TxnidLeastBits: &id.Least}
		r.Error, r.Message = h.errorFields(id, err)
		h.s.out.reply(r)
	}
	if m.TxnAction == nil { // the protobuf default would be COMMIT
		respond(fmt.Errorf("%w: END_TXN has no txn_action", edge.ErrBadRequest))
		return nil
	}
	if err := h.authorize(id, nil, nil); err != nil {
		respond(err)
		return nil
	}
	h.s.srv.broker.Coordinator().End(id, m.GetTxnAction() == pulsarpb.TxnAction_COMMIT, respond)
	return nil
}
