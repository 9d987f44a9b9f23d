package pulsar

import (
	"fmt"
	"strings"
	"testing"

	"google.golang.org/protobuf/proto"

	"wayside/edge/broker"
	"wayside/wire/pulsarpb"
	"wayside/wire/wiretest"
)

// newBatchFixture publishes a single message and two batches of ten. It also returns the ledger ID.
func batchRig(t *testing.T, tweaks ...tweak) (*rig, *client, int64) {
	r := serve(t, tweaks...)
	c := r.connect().producing("batches")
	c.publish(1, 0, "single")
	c.hear("SEND_RECEIPT *")
	c.publishBatch(1, 1, 10)
	c.hear("SEND_RECEIPT *")
	c.publishBatch(1, 11, 10)
	return r, c, int64(c.receive().GetSendReceipt().GetMessageId().GetLedgerId())
}

// checkBacklog checks the backlog of subscription s on topic "batches".
func (r *rig) backlog(want int64) {
	r.t.Helper()
	topic, err := r.broker.Open(r.t.Context(), topicName(r.t, "batches"), false)
	if err != nil {
		r.t.Fatal(err)
	}
	if n := topic.Stats().Subscriptions["s"].Backlog; n != want {
		r.t.Errorf("backlog %d, want %d", n, want)
	}
}

func nackCmd(consumer uint64, ids ...*pulsarpb.MessageIdData) *pulsarpb.CommandRedeliverUnacknowledgedMessages {
	return &pulsarpb.CommandRedeliverUnacknowledgedMessages{ConsumerId: &consumer, MessageIds: ids}
}

const lastOfTen = 1 << 9 // ack_set with only the last of ten messages unacknowledged

func TestFieldBI01OnlyWhatIsNotAcknowledgedOfABatchComesBack(t *testing.T) {
	r, c, l := batchRig(t)
	c.consuming("batches", "s", shared, 1)
	c.say(flowCmd(1, 100))
	c.hearEntries(1, 0, 2)
	// With batch index acknowledgment: 0 to 8 are acknowledged, 9 is not.
	c.say(ackCmd(1, 2, id(l, 1, lastOfTen)), nackCmd(1, id(l, 1)))
	c.hearInAnyOrder("ACK_RESPONSE {consumer_id:1 request_id:2}",
		fmt.Sprintf("MESSAGE {consumer_id:1 message_id {ledgerId:%d entryId:1 partition:-1} redelivery_count:1 ack_set:512} *", l))
	// Without it, the client acknowledges only complete batches, so the whole batch is redelivered.
	c.say(nackCmd(1, id(l, 2)))
	c.hear(fmt.Sprintf("MESSAGE {consumer_id:1 message_id {ledgerId:%d entryId:2 partition:-1} redelivery_count:1} *", l))
	c.sync()
	c.say(ackCmd(1, 3, id(l, 0), id(l, 1, 0), id(l, 2)))
	c.hear("ACK_RESPONSE {consumer_id:1 request_id:3}")
	r.backlog(0)
}

func TestFieldBI03ACumulativeAckWithinABatchLeavesItsRest(t *testing.T) {
	r, c, l := batchRig(t)
	again := func(consumer uint64, want ...string) {
		t.Helper()
		c.Reset()
		c = r.connect().consuming("batches", "s", exclusive, consumer)
		c.say(flowCmd(consumer, 100))
		for _, w := range want {
			c.hear(fmt.Sprintf("MESSAGE {consumer_id:%d message_id {ledgerId:%d entryId:%s *", consumer, l, w))
		}
		c.sync()
	}
	again(1, "0 partition:-1}}", "1 partition:-1}}", "2 partition:-1}}")
	// Without batch index acknowledgment, the client acknowledges the entry before the batch.
	c.say(cumulative(ackCmd(1, 2, id(l, 0))))
	c.hear("ACK_RESPONSE {consumer_id:1 request_id:2}")
	again(2, "1 partition:-1}}", "2 partition:-1}}")
	c.say(cumulative(ackCmd(2, 3, id(l, 1, 0x3E0)))) // with it: up to index 4
	c.hear("ACK_RESPONSE {consumer_id:2 request_id:3}")
	again(3, "1 partition:-1} ack_set:992}", "2 partition:-1}}")
	r.unload("batches")
	c.hear("CLOSE_CONSUMER *")
	again(4, "1 partition:-1} ack_set:992}", "2 partition:-1}}")
	c.say(cumulative(ackCmd(4, 5, id(l, 2, 0x3FE))))
	c.hear("ACK_RESPONSE {consumer_id:4 request_id:5}")
	again(5, "2 partition:-1} ack_set:1022}")
}

// Clients dead-letter every message of a delivery whose count exceeds their limit, so acknowledged
// messages must not be part of it.
func TestFieldBI07TheLastRoundOfABatchBringsOnlyWhatFailed(t *testing.T) {
	r, c, l := batchRig(t)
	c.consuming("batches", "s", shared, 1)
	c.say(flowCmd(1, 1000))
	c.hearEntries(1, 0, 2)
	for round := 1; round <= 2; round++ {
		c.say(nackCmd(1, id(l, 1)))
		c.hear(fmt.Sprintf("MESSAGE {consumer_id:1 message_id {ledgerId:%d entryId:1 partition:-1} redelivery_count:%d} *", l, round))
	}
	for i := range 9 { // one by one, as applications do
		c.say(ackCmd(1, 3, id(l, 1, 0x3FF&^(1<<i))))
		c.hear("ACK_RESPONSE *")
	}
	c.say(nackCmd(1, id(l, 1)))
	c.hear(fmt.Sprintf("MESSAGE {consumer_id:1 message_id {ledgerId:%d entryId:1 partition:-1} redelivery_count:3 ack_set:512} *", l))
	c.say(ackCmd(1, 4, id(l, 0), id(l, 1), id(l, 2)))
	c.hear("ACK_RESPONSE *")
	r.backlog(0)
}

func TestFieldBI09WhatALostAckLeavesComesAgain(t *testing.T) {
	r, _, l := batchRig(t)
	proxy, err := wiretest.StartProxy(wiretest.ProxyOptions{Target: r.addr})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { proxy.Close() })
	through := func() *client {
		p, err := wiretest.Dial(proxy.Addr(), patientFor)
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { p.Close() })
		c := &client{p, t}
		if _, err := c.Connect(); err != nil {
			t.Fatal(err)
		}
		return c
	}
	d := through().consuming("batches", "s", exclusive, 1)
	d.say(flowCmd(1, 100))
	d.hearEntries(1, 0, 2)
	proxy.DropFrames(wiretest.NextOf(1, pulsarpb.BaseCommand_ACK))
	d.say(cumulative(ackCmd(1, 2, id(l, 1))))
	d.sync() // the PING follows the dropped ACK
	proxy.ResetAll()
	d = through().consuming("batches", "s", exclusive, 1)
	d.say(flowCmd(1, 100))
	d.hearEntries(1, 0, 2)
	d.say(cumulative(ackCmd(1, 3, id(l, 2))))
	d.hear("ACK_RESPONSE {consumer_id:1 request_id:3}")
	r.backlog(0)

}

// As in Pulsar, a batch is deduplicated by its first sequence ID. If that drops new messages, the
// producer is logged.
func TestFieldDD03ABatchOfOldAndNewIsDroppedAndNamed(t *testing.T) {
	r := serve(t, func(o *Options, e *broker.Options) { e.Deduplication, e.Logger = true, o.Logger })
	c := r.connect()
	m := producerCmd("mixed", 1, 1)
	m.ProducerName = proto.String("meter")
	c.say(m)
	c.hear("PRODUCER_SUCCESS *")
	send := func(first, last uint64, want string) {
		t.Helper()
		c.sendEntry(&pulsarpb.CommandSend{ProducerId: num(1), SequenceId: &first, HighestSequenceId: &last, NumMessages: proto.Int32(int32(last - first + 1))},
			entryOf(t, first, int(last-first+1), make([]byte, 200)))
		c.hear(fmt.Sprintf("SEND_RECEIPT {producer_id:1 sequence_id:%d message_id {%s} *", first, want))
	}
	const dropped = "ledgerId:18446744073709551615 entryId:18446744073709551615"
	send(0, 5, "ledgerId:* entryId:0")
	send(6, 8, "ledgerId:* entryId:1")
	send(7, 8, dropped)
	send(7, 10, dropped)
	send(12, 15, "ledgerId:* entryId:2")
	if lines := r.log.with("with new messages in it"); len(lines) != 1 || !strings.Contains(lines[0], "producer=meter") || !strings.Contains(lines[0], "mixed") {
		t.Errorf("%q", lines)
	}
	if n := r.broker.Stats().Duplicates; n != 6 {
		t.Errorf("Duplicates = %d, want 6", n)
	}
}
