package pulsar

import (
	"context"
	"errors"
	"slices"

	"wayside/edge"
	"wayside/edge/async"
	"wayside/wire/pulsarpb"
)

// handleSeek handles SEEK (protocol version 0; by time since 13).
//
// The next entry delivered is the given one, or the first published at or after the given time. The
// affected consumers get CLOSE_CONSUMER, then the cursor moves, then SUCCESS is sent, even if the
// requesting consumer no longer exists. ack_set selects the messages of a batch that are still
// wanted; batch_index is ignored.
//
// Deviations: none.
func (h *consumerHandler) handleSeek(cmd *pulsarpb.BaseCommand) error {
	m := cmd.GetSeek()
	c, ok := h.find(m.GetConsumerId())
	if !ok {
		h.s.failRequest(operation{name: "seek"}, m.GetRequestId(), edge.ErrConsumerNotFound)
		return nil
	}

	var to edge.SeekTarget
	switch {
	case m.MessageId != nil:
		to.Position = position(m.GetMessageId())
		to.AckSet = copyAckSet(m.GetMessageId().GetAckSet())
	case m.MessagePublishTime != nil:
		to.ByTime = true
		to.Time = int64(m.GetMessagePublishTime())
	default:
		h.s.refuseRequest(c.operation("seek"), m.GetRequestId(), pulsarpb.ServerError_MetadataError,
			"Message id and message publish time were not present")
		return nil
	}

	err := c.enqueue(func(ctx context.Context) {
		err := asConsumerNotFound(c.core.Seek(ctx, to))
		switch {
		case err == nil:
			h.s.replySuccess(m.GetRequestId())
		case errors.Is(err, edge.ErrConsumerNotFound):
			h.s.failRequest(c.operation("seek"), m.GetRequestId(), err)
		default:
			_, text := h.s.reportError(c.operation("seek"), err)
			h.s.replyError(m.GetRequestId(), pulsarpb.ServerError_UnknownError, text)
		}
	})
	h.addPendingSeek(c)

	return err
}

// pendingSeek is a seek or unsubscribe in progress. A later SUBSCRIBE to the same subscription on
// the same connection waits for it.
type pendingSeek struct {
	consumer *consumer
	done     <-chan struct{}
}

// addPendingSeek records the request that c queued last, and drops finished ones.
func (h *consumerHandler) addPendingSeek(c *consumer) {
	running := slices.DeleteFunc(h.pendingSeeks, func(r pendingSeek) bool { return async.IsClosed(r.done) })
	h.pendingSeeks = append(running, pendingSeek{c, c.lastRequest})
}

// pendingSeeksOf returns the requests that the new consumer c must wait for.
func (h *consumerHandler) pendingSeeksOf(c *consumer) (running []<-chan struct{}) {
	for _, r := range h.pendingSeeks {
		if r.consumer.topic == c.topic && r.consumer.name == c.name {
			running = append(running, r.done)
		}
	}

	return running
}
