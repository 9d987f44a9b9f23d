package pulsar

import (
	"time"

	"google.golang.org/protobuf/proto"

	"wayside/edge"
	"wayside/wire/pulsarpb"
)

// handleConsumerStats handles CONSUMER_STATS (protocol version 8). All fields of the response are
// set.
//
// Deviations: an unknown consumer yields ConsumerNotFound in the response, whereas Pulsar closes
// the connection. msgRateExpired is always 0.
func (h *consumerHandler) handleConsumerStats(d *pulsarpb.BaseCommand) error {
	m := d.GetConsumerStats()
	c, ok := h.find(m.GetConsumerId())
	if !ok {
		h.s.out.reply(&pulsarpb.CommandConsumerStatsResponse{
			RequestId: m.RequestId,
			ErrorCode: pulsarpb.ServerError_ConsumerNotFound.Enum(), ErrorMessage: proto.String("Consumer not found"),
		})
		return nil
	}
	answer := statsResponse(c.core.Stats())
	answer.RequestId = m.RequestId
	h.s.out.reply(answer)
	return nil
}

func statsResponse(st edge.ConsumerStats) *pulsarpb.CommandConsumerStatsResponse {
	return &pulsarpb.CommandConsumerStatsResponse{
		MsgRateOut:                   &st.RateOut,
		MsgThroughputOut:             &st.ThroughputOut,
		MsgRateRedeliver:             &st.RateRedeliver,
		ConsumerName:                 &st.Name,
		AvailablePermits:             proto.Uint64(uint64(st.Permits)), // two's complement if negative
		UnackedMessages:              proto.Uint64(uint64(st.Unacked)),
		BlockedConsumerOnUnackedMsgs: &st.Blocked,
		Address:                      proto.String("/" + st.Address),
		ConnectedSince:               proto.String(st.Connected.UTC().Format(time.RFC3339Nano)),
		Type:                         proto.String(st.Kind.String()),
		MsgRateExpired:               proto.Float64(0),
		MsgBacklog:                   proto.Uint64(uint64(st.Backlog)),
		MessageAckRate:               proto.Float64(0),
	}
}
