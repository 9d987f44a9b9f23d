package pulsar

import (
	"context"
	"errors"

	"wayside/edge"
	"wayside/wire/pulsarpb"
)

// handleUnsubscribe handles UNSUBSCRIBE (protocol version 0; force since 19).
//
// It deletes the subscription, frees the consumer's ID and responds with SUCCESS. If there are
// other consumers, it fails with MetadataError, or with force sends them CLOSE_CONSUMER.
func (h *consumerHandler) handleUnsubscribe(d *pulsarpb.BaseCommand) error {
	m := d.GetUnsubscribe()
	c, ok := h.find(m.GetConsumerId())
	if !ok {
		h.s.failRequest(operation{name: "unsubscribe"}, m.GetRequestId(), edge.ErrConsumerNotFound)
		return nil
	}
	err := c.enqueue(func(ctx context.Context) {
		err := c.core.Unsubscribe(ctx, m.GetForce())
		switch {
		case err == nil:
			c.stop()
			c.forget(stateReady)
			h.s.replySuccess(m.GetRequestId())
		case errors.Is(err, edge.ErrTopicInUse):
			h.s.refuseRequest(c.operation("unsubscribe"), m.GetRequestId(), pulsarpb.ServerError_MetadataError, "Unconnected or shared consumer attempting to unsubscribe")
		default:
			h.s.failRequest(c.operation("unsubscribe"), m.GetRequestId(), asConsumerNotFound(err))
		}
	})
	h.addPendingSeek(c)
	return err
}

// asConsumerNotFound maps the errors of a closed consumer to edge.ErrConsumerNotFound.
func asConsumerNotFound(err error) error {
	if errors.Is(err, edge.ErrClosed) || errors.Is(err, edge.ErrUnloaded) {
		return edge.ErrConsumerNotFound
	}
	return err
}
