package pulsar

import (
	"google.golang.org/protobuf/proto"

	"wayside/edge"
	"wayside/wire/pulsarpb"
)

// handleLastMessageID handles GET_LAST_MESSAGE_ID (protocol version 12).
//
// The response has the position of the last entry (-1:-1 for an empty topic), its partition, the
// index of its last message if it is a batch (otherwise -1), and the subscription's mark-delete
// position.
func (h *consumerHandler) handleLastMessageID(d *pulsarpb.BaseCommand) error {
	m := d.GetGetLastMessageId()
	c, ok := h.find(m.GetConsumerId())
	if !ok {
		h.s.failRequest(operation{name: "last message ID request"}, m.GetRequestId(), edge.ErrConsumerNotFound)
		return nil
	}
	id := c.core.LastID()
	last := messageID(id.Last)
	last.Partition, last.BatchIndex = &c.partition, proto.Int32(-1)
	if id.Batch {
		last.BatchIndex = proto.Int32(id.Messages - 1)
	}
	answer := &pulsarpb.CommandGetLastMessageIdResponse{LastMessageId: last, RequestId: m.RequestId}
	if id.MarkDelete.Ledger >= 0 {
		answer.ConsumerMarkDeletePosition = messageID(id.MarkDelete)
	}
	h.s.out.reply(answer)
	return nil
}
