package pulsar

import (
	"errors"
	"fmt"
	"testing"

	"wayside/wire/pulsarpb"
	"wayside/wire/wiretest"
)

// newAckFixture publishes six single messages and batches of 10 and 70, and delivers them to
// consumers 1 (Exclusive) and 2 (Shared). It also returns the ledger ID.
func newAckFixture(t *testing.T, opts ...option) (*fixture, *client, int64) {
	f := serve(t, opts...)
	c := f.connect().withProducer("acks").withConsumer("acks", "ex", exclusive, 1).withConsumer("acks", "sh", shared, 2)

	for i := range 6 {
		c.publish(1, uint64(i), fmt.Sprintf("m%d", i))
		c.expect(fmt.Sprintf("SEND_RECEIPT {producer_id:1 sequence_id:%d *", i))
	}

	c.publishBatch(1, 6, 10)
	c.expect("SEND_RECEIPT {producer_id:1 sequence_id:6 * highest_sequence_id:15}")
	c.publishBatch(1, 16, 70)
	last := c.receive().GetSendReceipt()
	c.send(flowCmd(1, 1000))
	c.expectEntries(1, 0, 7)
	c.send(flowCmd(2, 1000))
	c.expectEntries(2, 0, 7)

	return f, c, int64(last.GetMessageId().GetLedgerId())
}

func TestEveryAckGetsAResponse(t *testing.T) {
	r, c, l := newAckFixture(t)
	request := uint64(3)
	acked := func(m *pulsarpb.CommandAck) {
		t.Helper()
		request++
		m.RequestId = &request
		c.send(m)
		c.expect(fmt.Sprintf("ACK_RESPONSE {consumer_id:%d request_id:%d}", m.GetConsumerId(), request))
	}
	acked(ackCmd(1, 0, id(l, 2)))
	acked(ackCmd(1, 0, id(l, 2)))
	acked(ackCmd(1, 0, id(l, 99)))
	acked(ackCmd(1, 0, id(l, -1)))
	acked(ackCmd(1, 0, id(999999, 0)))
	acked(ackCmd(1, 0))
	acked(cumulative(ackCmd(1, 0)))
	acked(cumulative(ackCmd(1, 0, id(l, 0), id(l, 3))))
	acked(cumulative(ackCmd(1, 0, id(l, 1))))
	acked(cumulative(ackCmd(1, 0, id(l, 0))))
	acked(cumulative(ackCmd(1, 0, id(l, -1))))
	acked(cumulative(ackCmd(1, 0, id(l, 6, 1008))))
	acked(ackCmd(1, 0, id(l, 7, 0, 32)))
	unreadable := ackCmd(1, 0, id(l, 5))
	unreadable.ValidationError = pulsarpb.CommandAck_ChecksumMismatch.Enum()
	acked(unreadable)
	acked(cumulative(ackCmd(2, 0, id(l, 1))))

	c.send(lastIDCmd(1, 19), lastIDCmd(2, 20))
	c.expect(
		fmt.Sprintf(
			"GET_LAST_MESSAGE_ID_RESPONSE {last_message_id {ledgerId:%d entryId:7 partition:-1 batch_index:69} request_id:19 consumer_mark_delete_position {ledgerId:%d entryId:5}}",
			l, l),
		fmt.Sprintf(
			"GET_LAST_MESSAGE_ID_RESPONSE {last_message_id {ledgerId:%d entryId:7 partition:-1 batch_index:69} request_id:20 consumer_mark_delete_position {ledgerId:%d entryId:18446744073709551615}}",
			l, l),
	)
	// A new consumer of the Exclusive subscription gets the unacknowledged messages.
	c.send(closeConsumerCmd(1, 21))
	c.expect("SUCCESS {request_id:21}")
	c.withConsumer("acks", "ex", exclusive, 3)
	c.send(flowCmd(3, 1000))
	c.expect(
		"MESSAGE {consumer_id:3 message_id {ledgerId:* entryId:6 partition:-1} ack_set:1008} *",
		"MESSAGE {consumer_id:3 message_id {ledgerId:* entryId:7 partition:-1} ack_set:0 ack_set:32} *",
	)
	// Redelivery with an epoch resends all of them with that epoch.
	c.send(&pulsarpb.CommandRedeliverUnacknowledgedMessages{
		ConsumerId:    num(3),
		MessageIds:    []*pulsarpb.MessageIdData{id(l, 7)},
		ConsumerEpoch: num(1),
	})
	c.expect(
		"MESSAGE {consumer_id:3 message_id {ledgerId:* entryId:6 partition:-1} ack_set:1008 consumer_epoch:1} *",
		"MESSAGE {consumer_id:3 message_id {ledgerId:* entryId:7 partition:-1} ack_set:0 ack_set:32 consumer_epoch:1} *",
	)
	c.sync()
	slots := r.onlySession().slots
	eventually(t, "all reply slots are released", func() bool { return slots.used.Load() == 0 })
}

func TestAcksAndRedeliveryOnShared(t *testing.T) {
	_, c, l := newAckFixture(t)
	c.withConsumer("acks", "sh", shared, 4)
	c.send(ackCmd(4, 24, id(l, 0)))
	c.expect("ACK_RESPONSE {consumer_id:4 request_id:24}")
	// Not held by consumer 4: ignored.
	c.send(&pulsarpb.CommandRedeliverUnacknowledgedMessages{
		ConsumerId: num(4),
		MessageIds: []*pulsarpb.MessageIdData{id(l, 1)},
	})
	c.sync()
	c.send(&pulsarpb.CommandConsumerStats{RequestId: num(25), ConsumerId: num(2)})
	c.expect(
		`CONSUMER_STATS_RESPONSE {request_id:25 msgRateOut:* msgThroughputOut:* msgRateRedeliver:* consumerName:"" availablePermits:914 unackedMessages:85 blockedConsumerOnUnackedMsgs:false address:"/127.0.0.1:*" connectedSince:"*" type:"Shared" msgRateExpired:0 msgBacklog:7 messageAckRate:0}`)
	redeliver := &pulsarpb.CommandRedeliverUnacknowledgedMessages{
		ConsumerId: num(2),
		MessageIds: []*pulsarpb.MessageIdData{id(l, 1), id(l, 2), id(l, 0)},
	}
	c.send(redeliver)
	c.expect(
		"MESSAGE {consumer_id:2 message_id {ledgerId:* entryId:1 partition:-1} redelivery_count:1} *",
		"MESSAGE {consumer_id:2 message_id {ledgerId:* entryId:2 partition:-1} redelivery_count:1} *",
	)
	// When consumer 2 closes, its messages go to consumer 4 with unchanged counts.
	c.send(closeConsumerCmd(2, 26))
	c.expect("SUCCESS {request_id:26}")
	c.send(flowCmd(4, 1000))
	c.expect(
		"MESSAGE {consumer_id:4 message_id {ledgerId:* entryId:1 partition:-1} redelivery_count:1} *",
		"MESSAGE {consumer_id:4 message_id {ledgerId:* entryId:2 partition:-1} redelivery_count:1} *",
	)
	c.expectEntries(4, 3, 7)
	// The counts are reset when the last consumer closes.
	c.send(closeConsumerCmd(4, 27))
	c.expect("SUCCESS {request_id:27}")
	c.withConsumer("acks", "sh", shared, 5)
	c.send(flowCmd(5, 1000))
	c.expectEntries(5, 1, 7)
}

func TestAckResponseWaitsForDurability(t *testing.T) {
	r, c, l := newAckFixture(t)
	r.store.Hold()
	c.send(ackCmd(1, 4, id(l, 0)))
	c.sync()
	r.store.Release()
	c.expect("ACK_RESPONSE {consumer_id:1 request_id:4}")
}

func TestAckResponseFields(t *testing.T) {
	r, c, l := newAckFixture(t)
	answered := func(m *pulsarpb.CommandAck) *pulsarpb.CommandAckResponse {
		t.Helper()
		a := c.roundTrip(m).GetAckResponse()
		if a == nil || a.RequestId == nil || a.GetRequestId() != m.GetRequestId() ||
			a.GetConsumerId() != m.GetConsumerId() {
			t.Fatalf("response to %v = %v", m, a)
		}

		return a
	}
	for i, m := range []*pulsarpb.CommandAck{
		ackCmd(1, 0, id(l, 0)), ackCmd(1, 0, id(l, 0)), ackCmd(1, 0), ackCmd(2, 0, id(9, 9)),
		cumulative(ackCmd(2, 0, id(l, 1))),
		cumulative(ackCmd(1, 0)), ackCmd(2, 0, id(l, 6, 0x3FE)), ackCmd(2, 0, id(l, 1), id(l, 2), id(l, 3)),
	} {
		m.RequestId = num(uint64(100 + i))
		if a := answered(m); a.Error != nil || a.GetMessage() != "" {
			t.Errorf("%v failed: %v", m, a)
		}
	}

	r.store.Fail(errors.New("no space"))
	if a := answered(ackCmd(1, 200, id(l, 1))); a.Error == nil || a.GetMessage() == "" {
		t.Errorf("response after a storage failure = %v, want an error", a)
	}

	r.store.Fail(nil)
	if a := answered(ackCmd(1, 201, id(l, 1))); a.Error != nil {
		t.Errorf("retry: %v", a)
	}
}

func TestRedeliveryCountRisesOnlyOnSharedNacks(t *testing.T) {
	_, c, l := newAckFixture(t)
	again := func(consumer uint64) {
		c.send(&pulsarpb.CommandRedeliverUnacknowledgedMessages{
			ConsumerId: &consumer,
			MessageIds: []*pulsarpb.MessageIdData{id(l, 0)},
		})
	}
	again(1)

	for i := range 8 { // Exclusive redelivers everything
		if m := c.receive().GetMessage(); m.GetConsumerId() != 1 || m.RedeliveryCount != nil {
			t.Fatalf("message %d: %v", i, m)
		}
	}

	for want := uint32(1); want < 4; want++ {
		again(2)
		if m := c.receive().GetMessage(); m.GetConsumerId() != 2 || m.GetRedeliveryCount() != want {
			t.Fatalf("nack %d: %v", want, m)
		}
	}

	c.withConsumer("acks", "sh", shared, 4)
	c.send(closeConsumerCmd(2, 9))
	c.expect("SUCCESS *")
	c.send(flowCmd(4, 1000))

	for i := range 8 { // closing a consumer does not increment the counts
		want := uint32(0)
		if i == 0 {
			want = 3
		}

		if m := c.receive().GetMessage(); m.GetConsumerId() != 4 || m.GetRedeliveryCount() != want {
			t.Fatalf("message %d: %v", i, m)
		}
	}
}

// The Go client acknowledges single messages without a payload as unreadable.
func TestEmptyMessageIsNotLoggedAsCorrupt(t *testing.T) {
	f := serve(t)
	c := f.connect().withProducer("empty").withConsumer("empty", "s", exclusive, 1)
	c.publish(1, 0, "")
	at := c.receive().GetSendReceipt().GetMessageId()
	c.send(flowCmd(1, 1))
	c.expectEntries(1, 0, 0)
	m := ackCmd(1, 3, id(int64(at.GetLedgerId()), 0))
	m.ValidationError = pulsarpb.CommandAck_BatchDeSerializeError.Enum()
	c.send(m)
	c.expect("ACK_RESPONSE {consumer_id:1 request_id:3}")
	topic, err := f.broker.Open(t.Context(), topicName(t, "empty"), false)
	if err != nil {
		t.Fatal(err)
	}

	if s := topic.Stats().Subscriptions["s"]; s.Backlog != 0 {
		t.Errorf("backlog %d", s.Backlog)
	}

	if lines := f.log.matching("level=WARN"); len(lines) != 0 {
		t.Errorf("logged %q", lines)
	}
}

// newBatchFixture publishes a single message and two batches of ten. It also returns the ledger ID.
func newBatchFixture(t *testing.T, opts ...option) (*fixture, *client, int64) {
	f := serve(t, opts...)
	c := f.connect().withProducer("batches")
	c.publish(1, 0, "single")
	c.expect("SEND_RECEIPT *")
	c.publishBatch(1, 1, 10)
	c.expect("SEND_RECEIPT *")
	c.publishBatch(1, 11, 10)

	return f, c, int64(c.receive().GetSendReceipt().GetMessageId().GetLedgerId())
}

// checkBacklog checks the backlog of subscription s on topic "batches".
func (f *fixture) checkBacklog(want int64) {
	f.t.Helper()
	topic, err := f.broker.Open(f.t.Context(), topicName(f.t, "batches"), false)
	if err != nil {
		f.t.Fatal(err)
	}

	if n := topic.Stats().Subscriptions["s"].Backlog; n != want {
		f.t.Errorf("backlog %d, want %d", n, want)
	}
}

func nackCmd(consumer uint64, ids ...*pulsarpb.MessageIdData) *pulsarpb.CommandRedeliverUnacknowledgedMessages {
	return &pulsarpb.CommandRedeliverUnacknowledgedMessages{ConsumerId: &consumer, MessageIds: ids}
}

const lastOfTen = 1 << 9 // ack_set with only the last of ten messages unacknowledged

func TestNackRedeliversOnlyUnackedPartOfBatch(t *testing.T) {
	r, c, l := newBatchFixture(t)
	c.withConsumer("batches", "s", shared, 1)
	c.send(flowCmd(1, 100))
	c.expectEntries(1, 0, 2)
	// With batch index acknowledgement: 0 to 8 are acknowledged, 9 is not.
	c.send(ackCmd(1, 2, id(l, 1, lastOfTen)), nackCmd(1, id(l, 1)))
	c.expectAnyOrder("ACK_RESPONSE {consumer_id:1 request_id:2}",
		fmt.Sprintf(
			"MESSAGE {consumer_id:1 message_id {ledgerId:%d entryId:1 partition:-1} redelivery_count:1 ack_set:512} *",
			l))
	// Without it, the client acknowledges only complete batches, so the whole batch is redelivered.
	c.send(nackCmd(1, id(l, 2)))
	c.expect(fmt.Sprintf("MESSAGE {consumer_id:1 message_id {ledgerId:%d entryId:2 partition:-1} redelivery_count:1} *",
		l))
	c.sync()
	c.send(ackCmd(1, 3, id(l, 0), id(l, 1, 0), id(l, 2)))
	c.expect("ACK_RESPONSE {consumer_id:1 request_id:3}")
	r.checkBacklog(0)
}

func TestCumulativeAckWithinBatchKeepsTheRest(t *testing.T) {
	r, c, l := newBatchFixture(t)
	again := func(consumer uint64, want ...string) {
		t.Helper()
		c.Reset()
		c = r.connect().withConsumer("batches", "s", exclusive, consumer)
		c.send(flowCmd(consumer, 100))

		for _, w := range want {
			c.expect(fmt.Sprintf("MESSAGE {consumer_id:%d message_id {ledgerId:%d entryId:%s *", consumer, l, w))
		}

		c.sync()
	}
	again(1, "0 partition:-1}}", "1 partition:-1}}", "2 partition:-1}}")
	// Without batch index acknowledgement, the client acknowledges the entry before the batch.
	c.send(cumulative(ackCmd(1, 2, id(l, 0))))
	c.expect("ACK_RESPONSE {consumer_id:1 request_id:2}")
	again(2, "1 partition:-1}}", "2 partition:-1}}")
	c.send(cumulative(ackCmd(2, 3, id(l, 1, 0x3E0)))) // with it: up to index 4
	c.expect("ACK_RESPONSE {consumer_id:2 request_id:3}")
	again(3, "1 partition:-1} ack_set:992}", "2 partition:-1}}")
	r.unload("batches")
	c.expect("CLOSE_CONSUMER *")
	again(4, "1 partition:-1} ack_set:992}", "2 partition:-1}}")
	c.send(cumulative(ackCmd(4, 5, id(l, 2, 0x3FE))))
	c.expect("ACK_RESPONSE {consumer_id:4 request_id:5}")
	again(5, "2 partition:-1} ack_set:1022}")
}

// Clients dead-letter every message of a delivery whose count exceeds their limit, so acknowledged
// messages must not be part of it.
func TestLastRedeliveryOfBatchExcludesAckedMessages(t *testing.T) {
	r, c, l := newBatchFixture(t)
	c.withConsumer("batches", "s", shared, 1)
	c.send(flowCmd(1, 1000))
	c.expectEntries(1, 0, 2)

	for round := 1; round <= 2; round++ {
		c.send(nackCmd(1, id(l, 1)))
		c.expect(fmt.Sprintf(
			"MESSAGE {consumer_id:1 message_id {ledgerId:%d entryId:1 partition:-1} redelivery_count:%d} *", l, round))
	}

	for i := range 9 { // one by one, as applications do
		c.send(ackCmd(1, 3, id(l, 1, 0x3FF&^(1<<i))))
		c.expect("ACK_RESPONSE *")
	}

	c.send(nackCmd(1, id(l, 1)))
	c.expect(fmt.Sprintf(
		"MESSAGE {consumer_id:1 message_id {ledgerId:%d entryId:1 partition:-1} redelivery_count:3 ack_set:512} *", l))
	c.send(ackCmd(1, 4, id(l, 0), id(l, 1), id(l, 2)))
	c.expect("ACK_RESPONSE *")
	r.checkBacklog(0)
}

func TestMessagesAreRedeliveredAfterLostAck(t *testing.T) {
	r, _, l := newBatchFixture(t)
	proxy, err := wiretest.StartProxy(wiretest.ProxyOptions{Target: r.addr})
	if err != nil {
		t.Fatal(err)
	}

	t.Cleanup(func() { proxy.Close() })
	dialProxy := func() *client {
		p, err := wiretest.Dial(proxy.Addr(), testTimeout)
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
	d := dialProxy().withConsumer("batches", "s", exclusive, 1)
	d.send(flowCmd(1, 100))
	d.expectEntries(1, 0, 2)
	proxy.DropFrames(wiretest.NextOf(1, pulsarpb.BaseCommand_ACK))
	d.send(cumulative(ackCmd(1, 2, id(l, 1))))
	d.sync() // the PING follows the dropped ACK
	proxy.ResetAll()
	d = dialProxy().withConsumer("batches", "s", exclusive, 1)
	d.send(flowCmd(1, 100))
	d.expectEntries(1, 0, 2)
	d.send(cumulative(ackCmd(1, 3, id(l, 2))))
	d.expect("ACK_RESPONSE {consumer_id:1 request_id:3}")
	r.checkBacklog(0)
}
