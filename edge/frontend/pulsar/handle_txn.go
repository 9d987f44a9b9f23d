package pulsar

import (
	"fmt"
	"time"

	"google.golang.org/protobuf/encoding/protowire"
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
		ProducerName:   proto.String(""),
		SequenceId:     proto.Uint64(0),
		PublishTime:    proto.Uint64(uint64(meta.PublishTime)),
		MarkerType:     &meta.Marker,
		TxnidLeastBits: &meta.Txn.Least,
		TxnidMostBits:  &meta.Txn.Most,
	}, nil)
	if err != nil { // not expected: all required fields are set
		return nil
	}

	return raw
}

// spec returns how a transaction command is handled: by handle, or by refuse if transactions are disabled.
func (h *txnHandler) spec(handle func(*pulsarpb.BaseCommand) error) commandSpec {
	return commandSpec{hasResponse: true, handle: func(c *pulsarpb.BaseCommand) error {
		if !h.s.srv.broker.Options().Transactions {
			return h.refuse(c)
		}

		return handle(c)
	}}
}

// refuse answers that transactions are not enabled. The commands that only a coordinator sends to
// other brokers always get this answer.
func (h *txnHandler) refuse(c *pulsarpb.BaseCommand) error {
	base := c.ProtoReflect()
	// A command's field has its type's number.
	field := base.Descriptor().Fields().ByNumber(protowire.Number(c.GetType()))
	m := base.Get(field).Message().Interface()
	request := m.(interface{ GetRequestId() uint64 }).GetRequestId() // Every transaction command has one.
	h.s.refuseRequest(operation{name: "transaction request"}, request,
		pulsarpb.ServerError_NotAllowedError, txn.DisabledMessage)

	return nil
}

// errorFields returns the error and message fields of a response, or nils if err is nil.
func (h *txnHandler) errorFields(id edge.TxnID, err error) (*pulsarpb.ServerError, *string) {
	if err == nil {
		return nil, nil
	}

	code, text := h.s.reportError(operation{
		name:  "transaction request",
		key:   "transaction",
		value: fmt.Sprint(id),
	}, err)

	return &code, &text
}

func errNoCoordinator(id uint64) error {
	return fmt.Errorf("%w: Transaction coordinator with id %d not found", edge.ErrTxnCoordinator, id)
}

// handleConnectCoordinator handles TC_CLIENT_CONNECT_REQUEST.
func (h *txnHandler) handleConnectCoordinator(c *pulsarpb.BaseCommand) error {
	m := c.GetTcClientConnectRequest()
	response := &pulsarpb.CommandTcClientConnectResponse{RequestId: m.RequestId}
	if id := m.GetTcId(); id != 0 {
		_, text := h.s.reportError(operation{name: "transaction request"}, errNoCoordinator(id))
		response.Error = pulsarpb.ServerError_ServiceNotReady.Enum()
		response.Message = &text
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

// join adds members to a transaction, if the client may change the transaction and use each of them.
func (h *txnHandler) join(id edge.TxnID, members []txn.Member, respond func(error)) {
	b := h.s.srv.broker
	role := h.s.auth.role
	err := b.Coordinator().Allow(role, id)
	for i := 0; err == nil && i < len(members); i++ {
		switch name, parseErr := edge.ParseTopicName(members[i].Topic); {
		case parseErr != nil: // The coordinator refuses the name.
		case members[i].Subscription == "":
			err = b.Authorizer().AllowProduce(role, "Produce", name)
		default:
			err = b.Authorizer().AllowConsume(role, name, members[i].Subscription)
		}
	}

	if err != nil {
		respond(err)
		return
	}

	b.Coordinator().Join(id, members, respond)
}

func (h *txnHandler) handleAddPartitions(c *pulsarpb.BaseCommand) error {
	m := c.GetAddPartitionToTxn()
	id := edge.TxnID{Most: m.GetTxnidMostBits(), Least: m.GetTxnidLeastBits()}
	respond := func(err error) {
		r := &pulsarpb.CommandAddPartitionToTxnResponse{
			RequestId:      m.RequestId,
			TxnidMostBits:  &id.Most,
			TxnidLeastBits: &id.Least,
		}
		r.Error, r.Message = h.errorFields(id, err)
		h.s.out.reply(r)
	}
	topics := make([]txn.Member, len(m.GetPartitions()))

	for i, topic := range m.GetPartitions() {
		topics[i].Topic = topic
	}

	h.join(id, topics, respond)

	return nil
}

func (h *txnHandler) handleAddSubscriptions(c *pulsarpb.BaseCommand) error {
	m := c.GetAddSubscriptionToTxn()
	id := edge.TxnID{Most: m.GetTxnidMostBits(), Least: m.GetTxnidLeastBits()}
	subs := make([]txn.Member, 0, len(m.GetSubscription()))
	for _, sub := range m.GetSubscription() {
		subs = append(subs, txn.Member{Topic: sub.GetTopic(), Subscription: sub.GetSubscription()})
	}

	respond := func(err error) {
		r := &pulsarpb.CommandAddSubscriptionToTxnResponse{
			RequestId:      m.RequestId,
			TxnidMostBits:  &id.Most,
			TxnidLeastBits: &id.Least,
		}
		r.Error, r.Message = h.errorFields(id, err)
		h.s.out.reply(r)
	}
	h.join(id, subs, respond)

	return nil
}

func (h *txnHandler) handleEndTxn(c *pulsarpb.BaseCommand) error {
	m := c.GetEndTxn()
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

	if err := h.s.srv.broker.Coordinator().Allow(h.s.auth.role, id); err != nil {
		respond(err)
		return nil
	}

	h.s.srv.broker.Coordinator().End(id, m.GetTxnAction() == pulsarpb.TxnAction_COMMIT, respond)

	return nil
}
