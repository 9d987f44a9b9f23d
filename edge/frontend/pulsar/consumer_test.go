package pulsar

import (
	"errors"
	"fmt"
	"strings"
	"testing"

	"google.golang.org/protobuf/proto"

	"wayside/wire/pulsarpb"
)

// The Go client blocks its event loop until these responses arrive.
func TestCloseCommandsAlwaysSucceed(t *testing.T) {
	t.Parallel()
	f := serve(t)
	c := f.connect()
	closeAll := func(request uint64) {
		t.Helper()
		c.send(closeProducerCmd(1, request), closeConsumerCmd(1, request+1))
		c.expectAnyOrder(fmt.Sprintf("SUCCESS {request_id:%d}", request),
			fmt.Sprintf("SUCCESS {request_id:%d}", request+1))
	}
	closeAll(10) // unknown IDs
	c.withProducer("close").withConsumer("close", "s", shared, 1)
	closeAll(20)
	closeAll(30) // already closed
	c.withProducer("close").withConsumer("close", "s", shared, 1)
	c.send(flowCmd(1, 1))
	c.sync()
	f.unload("close")
	c.expectAnyOrder("CLOSE_PRODUCER *", "CLOSE_CONSUMER *")
	closeAll(40) // closed by the broker
	f.store.Hold()
	p := producerCmd("close", 1, 50)
	p.ProducerAccessMode = pulsarpb.ProducerAccessMode_Exclusive.Enum() // waits for a commit
	c.send(p, subscribeCmd("close", "t", shared, 1, 51))
	closeAll(52) // being created
	f.store.Release()
	c.withConsumer("close", "s", shared, 2)
	f.store.Fail(errors.New("no space"))
	m := &pulsarpb.CommandUnsubscribe{ConsumerId: num(2), RequestId: num(60)}
	c.send(m)
	c.expect("ERROR {request_id:60 *")
	c.send(closeConsumerCmd(2, 61))
	c.expect("SUCCESS {request_id:61}")
	f.store.Fail(nil)
}

func TestSubscribeSuccessPrecedesMessages(t *testing.T) {
	f := serve(t)
	c := f.connect().withProducer("first")

	for i := range uint64(20) {
		c.publish(1, i, "m")
		c.expect("SEND_RECEIPT *")
	}

	for i := range uint64(50) {
		sub := fmt.Sprint("s", i)
		c.send(subscribeCmd("first", sub, shared, i, i))

		for range 3 {
			c.send(flowCmd(i, 1)) // races with the creation
		}

		c.expect(fmt.Sprintf("SUCCESS {request_id:%d}", i))
		c.send(closeConsumerCmd(i, 999))

		for got := c.receive(); got.GetSuccess() == nil; got = c.receive() {
			if got.GetMessage().GetConsumerId() != i {
				t.Fatalf("%v", got.BaseCommand)
			}
		}
	}
}

func TestNoMessageFollowsCloseConsumer(t *testing.T) {
	withSlowConsumer(t, 100, 16<<10, func(t *testing.T, f *fixture, slow *client, dial func() *client) {
		slow.send(closeConsumerCmd(1, 7))
		taken := 0 // frames of the current write
		for got := slow.receive(); got.GetSuccess() == nil; got = slow.receive() {
			if taken++; got.GetMessage() == nil {
				t.Fatalf("%v", got.BaseCommand)
			}
		}

		slow.sync()
		if taken == 100 {
			t.Error("no entries were queued")
		}
	})
}

func TestMessagesCarryConsumerEpoch(t *testing.T) {
	f := serve(t)
	c := f.connect().withProducer("epochs")

	for i := range uint64(3) {
		c.publish(1, i, "m")
		c.expect("SEND_RECEIPT *")
	}

	s := subscribeCmd("epochs", "java", exclusive, 1, 2)
	s.ConsumerEpoch = num(0)
	c.send(s)
	c.expect("SUCCESS *")
	c.send(flowCmd(1, 100))

	for epoch := range uint64(4) {
		for range 3 {
			if m := c.receive().GetMessage(); m.ConsumerEpoch == nil || m.GetConsumerEpoch() != epoch {
				t.Fatalf("in epoch %d: got %v", epoch, m)
			}
		}

		c.send(&pulsarpb.CommandRedeliverUnacknowledgedMessages{ConsumerId: num(1), ConsumerEpoch: num(epoch + 1)})
	}

	for range 3 {
		c.receive()
	}

	c.withConsumer("epochs", "go", exclusive, 2)
	c.send(flowCmd(2, 100))

	for range 3 {
		if m := c.receive().GetMessage(); m.ConsumerEpoch != nil {
			t.Fatalf("a client without epochs got %v", m)
		}
	}
}

func TestPermitsAndAckSetsCountMessages(t *testing.T) {
	f := serve(t)
	c := f.connect().withProducer("batches").withConsumer("batches", "s", shared, 1)
	var l int64

	for i := range uint64(4) {
		c.publishBatch(1, 10*i, 10)
		l = int64(c.receive().GetSendReceipt().GetMessageId().GetLedgerId())
	}

	c.send(flowCmd(1, 10))
	c.expectEntries(1, 0, 0)
	c.sync() // ten messages for ten permits
	c.send(flowCmd(1, 5))
	c.expectEntries(1, 1, 1)
	c.sync() // the permits are now -5
	c.send(flowCmd(1, 5))
	c.sync()
	c.send(ackCmd(1, 3, id(l, 0, 0x3FF&^0x0F0))) // six of entry 0 are left
	c.expect("ACK_RESPONSE {consumer_id:1 request_id:3}")
	c.send(&pulsarpb.CommandRedeliverUnacknowledgedMessages{
		ConsumerId: num(1),
		MessageIds: []*pulsarpb.MessageIdData{id(l, 0)},
	}, flowCmd(1, 6))
	if m := c.receive().GetMessage(); m.GetMessageId().GetEntryId() != 0 || len(m.AckSet) != 1 || m.AckSet[0] != 0x30F {
		t.Fatalf("%v", m)
	}

	c.sync() // six messages for six permits
	c.send(flowCmd(1, 1))
	if m := c.receive().GetMessage(); m.GetMessageId().GetEntryId() != 2 || m.AckSet != nil {
		t.Fatalf("%v", m)
	}

	c.sync()
}

func TestActiveConsumerChangeFollowsSuccess(t *testing.T) {
	t.Parallel()
	f := serve(t)
	if err := f.broker.CreatePartitions(t.Context(), topicName(t, "active"), 1); err != nil {
		t.Fatal(err)
	}

	for i, name := range []string{"A", "B", "C"} { // the first by name stays active
		c := f.connect()
		m := subscribeCmd("active-partition-0", "f", failover, 1, 5)
		m.ConsumerName = &name
		c.send(m)
		c.expect("SUCCESS {request_id:5}", fmt.Sprintf("ACTIVE_CONSUMER_CHANGE {consumer_id:1 is_active:%t}", i == 0))
	}
}

func TestResubscribeResetsPermits(t *testing.T) {
	f := serve(t)
	c := f.connect().withProducer("permits").withConsumer("permits", "s", shared, 1)
	c.send(flowCmd(1, 1000))
	c.publish(1, 0, "a")
	c.expectAnyOrder("SEND_RECEIPT *", "MESSAGE *")
	c.send(seekTo(1, 3, 0, 0))
	c.expect("CLOSE_CONSUMER *", "SUCCESS {request_id:3}")
	c.send(flowCmd(1, 1000)) // the Go client sends FLOW for the closed ID
	c.withConsumer("permits", "s", shared, 1)
	c.sync()
	c.send(flowCmd(1, 1))
	c.expectEntries(1, 0, 0)
	c.publish(1, 1, "b")
	c.expect("SEND_RECEIPT *")
	c.sync()
	f.unload("permits")
	c.expectAnyOrder("CLOSE_PRODUCER *", "CLOSE_CONSUMER *")
	c.withConsumer("permits", "s", shared, 1)
	c.sync()
	c.send(flowCmd(1, 1))
	c.expectEntries(1, 0, 0)
	c.sync()
}

func TestCommandsForClosedConsumersAreIgnored(t *testing.T) {
	f := serve(t)
	c := f.connect().withConsumer("gone", "s", shared, 1)
	c.send(closeConsumerCmd(1, 2))
	c.expect("SUCCESS {request_id:2}")

	for _, consumer := range []uint64{1, 9} { // closed and unknown
		c.send(flowCmd(consumer, 10), ackCmd(consumer, 3, id(1, 1)),
			&pulsarpb.CommandRedeliverUnacknowledgedMessages{ConsumerId: &consumer})
		c.sync()
	}
}

func TestUnsubscribe(t *testing.T) {
	t.Parallel()
	r, c, _ := newSeekFixture(t)
	d := r.connect()
	c.withConsumer("seeks", "a", exclusive, 1)
	c.send(&pulsarpb.CommandUnsubscribe{ConsumerId: num(1), RequestId: num(4)})
	c.expect("SUCCESS {request_id:4}")
	c.send(lastIDCmd(1, 5))
	c.expect(`ERROR {request_id:5 error:MetadataError message:"Consumer not found"}`)

	c.withConsumer("seeks", "b", shared, 2)
	d.withConsumer("seeks", "b", shared, 2)
	c.send(&pulsarpb.CommandUnsubscribe{ConsumerId: num(2), RequestId: num(8)})
	c.expect(
		`ERROR {request_id:8 error:MetadataError message:"Unconnected or shared consumer attempting to unsubscribe"}`)
	c.send(&pulsarpb.CommandUnsubscribe{ConsumerId: num(2), RequestId: num(9), Force: proto.Bool(true)})
	d.expect("CLOSE_CONSUMER {consumer_id:2 request_id:18446744073709551615}")
	c.expect("SUCCESS {request_id:9}")
}

// The expected values come from Apache Pulsar.
func TestGetLastMessageID(t *testing.T) {
	f := serve(t)
	c := f.connect().withConsumer("lastid", "e", exclusive, 1)
	ask := func(want string) {
		t.Helper()
		c.send(lastIDCmd(1, 2))
		c.expect("GET_LAST_MESSAGE_ID_RESPONSE {" + want + "}")
	}
	ask("last_message_id {ledgerId:18446744073709551615 entryId:18446744073709551615 partition:-1 batch_index:-1} request_id:2 consumer_mark_delete_position {ledgerId:* entryId:18446744073709551615}")
	c.withProducer("lastid")
	c.publish(1, 0, "m0")
	c.expect("SEND_RECEIPT *")
	ask("last_message_id {ledgerId:* entryId:0 partition:-1 batch_index:-1} request_id:2 consumer_mark_delete_position {ledgerId:* entryId:18446744073709551615}")
	c.publishBatch(1, 1, 1)
	c.expect("SEND_RECEIPT *")
	ask("last_message_id {ledgerId:* entryId:1 partition:-1 batch_index:0} *")
	c.publishBatch(1, 2, 3)
	last := c.receive().GetSendReceipt().GetMessageId()
	ask("last_message_id {ledgerId:* entryId:2 partition:-1 batch_index:2} *")
	c.send(cumulative(ackCmd(1, 10, id(int64(last.GetLedgerId()), 2))))
	c.expect("ACK_RESPONSE {consumer_id:1 request_id:10}")
	ask("last_message_id {ledgerId:* entryId:2 partition:-1 batch_index:2} request_id:2 consumer_mark_delete_position {ledgerId:* entryId:2}")
	f.unload("lastid")
	c.expectAnyOrder("CLOSE_PRODUCER *", "CLOSE_CONSUMER *")
	c.withConsumer("lastid", "e", exclusive, 1)
	ask("last_message_id {ledgerId:* entryId:2 partition:-1 batch_index:2} request_id:2 consumer_mark_delete_position {ledgerId:* entryId:2}")
}

func TestMessageIDsCarryThePartition(t *testing.T) {
	f := serve(t)
	if err := f.broker.CreatePartitions(t.Context(), topicName(t, "parts"), 3); err != nil {
		t.Fatal(err)
	}

	c := f.connect().withProducer("parts-partition-2").withConsumer("parts-partition-2", "s", exclusive, 1)
	c.publish(1, 0, "x")
	c.expect("SEND_RECEIPT *")
	c.send(flowCmd(1, 1))
	c.expect("MESSAGE {consumer_id:1 message_id {ledgerId:* entryId:0 partition:2}} *")
	c.send(lastIDCmd(1, 2))
	c.expect("GET_LAST_MESSAGE_ID_RESPONSE {last_message_id {ledgerId:* entryId:0 partition:2 batch_index:-1} *")
}

func TestSubscribeValidation(t *testing.T) {
	f := serve(t)
	c := f.connect()
	refused := func(m *pulsarpb.CommandSubscribe, want string) {
		t.Helper()
		c.send(m)
		c.expect("ERROR {request_id:1 " + want + "}")
	}
	granted := func(m *pulsarpb.CommandSubscribe) {
		t.Helper()
		c.send(m)
		c.expect("SUCCESS {request_id:1}")
	}
	refused(subscribeCmd("odd", "", exclusive, 1, 1), `error:ProducerBusy message:"Empty subscription name"`)

	for _, reserved := range []string{"pulsar.repl.x", "pulsar.dedup"} {
		refused(subscribeCmd("odd", reserved, exclusive, 1, 1),
			`error:ProducerBusy message:"Subscription with reserved subscription name attempted"`)
	}

	granted(subscribeCmd("odd", "a/b", exclusive, 1, 1))
	granted(subscribeCmd("odd", "__compaction", exclusive, 2, 1))

	missing := subscribeCmd("missing", "s", exclusive, 3, 1)
	missing.ForceTopicCreation = proto.Bool(false)
	refused(missing, `error:TopicNotFound message:"Topic persistent://public/default/missing does not exist"`)

	compacted := subscribeCmd("odd", "c", shared, 3, 1)
	compacted.ReadCompacted = proto.Bool(true)
	refused(compacted,
		`error:NotAllowedError message:"readCompacted only allowed on failover or exclusive subscriptions"`)

	granted(subscribeCmd("odd", "k", keyShared, 4, 1))
	sticky := func(ranges ...*pulsarpb.IntRange) *pulsarpb.CommandSubscribe {
		m := subscribeCmd("odd", "sticky", keyShared, 5, 1)
		m.KeySharedMeta = &pulsarpb.KeySharedMeta{
			KeySharedMode: pulsarpb.KeySharedMode_STICKY.Enum(),
			HashRanges:    ranges,
		}

		return m
	}
	refused(sticky(), `error:ConsumerAssignError message:"Ranges for KeyShared policy must not be empty"`)
	refused(sticky(&pulsarpb.IntRange{Start: proto.Int32(10), End: proto.Int32(5)}),
		`error:ConsumerAssignError message:"*"`)

	granted(subscribeCmd("odd", "durable", shared, 6, 1))
	reader := subscribeCmd("odd", "durable", shared, 7, 1)
	reader.Durable = proto.Bool(false)
	refused(reader, "error:NotAllowedError message:*")

	verbose := subscribeCmd("odd", "wordy", shared, 7, 1)
	verbose.Metadata = []*pulsarpb.KeyValue{{Key: proto.String("k"), Value: proto.String(strings.Repeat("v", 2000))}}
	refused(verbose, `error:MetadataError message:"metadata has a max size of 1024 bytes"`)
	refused(subscribeCmd("odd", strings.Repeat("s", maxName+1), shared, 7, 1),
		`error:NotAllowedError message:"a name is longer *`)
}
