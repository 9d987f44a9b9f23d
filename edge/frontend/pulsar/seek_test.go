package pulsar

import (
	"fmt"
	"testing"

	"google.golang.org/protobuf/proto"

	"wayside/wire"
	"wayside/wire/pulsarpb"
)

// newSeekFixture publishes entries 0 to 6, of which 5 is a batch of 4. Entry i has publish time i
// seconds. It also returns the ledger ID.
func newSeekFixture(t *testing.T) (*fixture, *client, int64) {
	f := serve(t)
	c := f.connect().withProducer("seeks")
	ledger := int64(0)
	for i := range 7 {
		meta := &pulsarpb.MessageMetadata{
			ProducerName: proto.String("p"),
			SequenceId:   num(uint64(i)),
			PublishTime:  num(uint64(i) * 1000),
		}
		payload := fmt.Appendf(nil, "m%d", i)
		if i == 5 {
			meta.NumMessagesInBatch = proto.Int32(4)
			payload = make([]byte, 64)
		}

		data, err := wire.Build(meta, payload)
		if err != nil {
			t.Fatal(err)
		}

		c.sendEntry(&pulsarpb.CommandSend{ProducerId: num(1), SequenceId: num(uint64(i))}, data)
		ledger = int64(c.receive().GetSendReceipt().GetMessageId().GetLedgerId())
	}

	return f, c, ledger
}

func TestSeekTargets(t *testing.T) {
	_, c, l := newSeekFixture(t)
	at := func(m *pulsarpb.MessageIdData) *pulsarpb.CommandSeek { return &pulsarpb.CommandSeek{MessageId: m} }
	byTime := func(ms uint64) *pulsarpb.CommandSeek { return &pulsarpb.CommandSeek{MessagePublishTime: &ms} }
	const latest = 1<<63 - 1
	inBatch := id(l, 5)
	inBatch.BatchIndex = proto.Int32(2)
	inBatch.BatchSize = proto.Int32(4)
	consumer := uint64(10)
	for _, test := range []struct {
		name string
		kind pulsarpb.CommandSubscribe_SubType
		seek *pulsarpb.CommandSeek
		mark int64
		next []string
	}{
		{"forward", exclusive, at(id(l, 4)), 3, []string{"4 partition:-1}}", "5 partition:-1}}"}},
		{"backward", exclusive, at(id(l, 1)), 0, []string{"1 partition:-1}}", "2 partition:-1}}"}},
		{"into a batch as Go does", exclusive, at(inBatch), 4, []string{"5 partition:-1}}"}},
		{"into a batch as Java does", exclusive, at(id(l, 5, 12)), 4, []string{"5 partition:-1} ack_set:12}"}},
		{"to earliest", exclusive, at(id(-1, -1)), -1, []string{"0 partition:-1}}", "1 partition:-1}}"}},
		{"to latest", exclusive, at(id(latest, latest)), 6, nil},
		{"to latest, truncated", exclusive, at(id(latest, 1<<48-1)), 6, nil},
		{"beyond the end", exclusive, at(id(l, 99)), 6, nil},
		{"before all ledgers", exclusive, at(id(0, 0)), -1, []string{"0 partition:-1}}", "1 partition:-1}}"}},
		{"to a time", exclusive, byTime(3000), 2, []string{"3 partition:-1}}", "4 partition:-1}}"}},
		{"to a time between", exclusive, byTime(2500), 2, []string{"3 partition:-1}}", "4 partition:-1}}"}},
		{"to time 0", exclusive, byTime(0), -1, []string{"0 partition:-1}}", "1 partition:-1}}"}},
		{"to the future", exclusive, byTime(1 << 50), 6, nil},
		{"on Shared", shared, at(id(l, 2)), 1, []string{"2 partition:-1}}", "3 partition:-1}}"}},
	} {
		t.Run(test.name, func(t *testing.T) {
			c.t = t
			sub := "s-" + test.kind.String()
			consumer += 2
			c.withConsumer("seeks", sub, test.kind, consumer)
			test.seek.ConsumerId = num(consumer)
			test.seek.RequestId = num(3)
			c.send(test.seek)
			c.expect(fmt.Sprintf("CLOSE_CONSUMER {consumer_id:%d request_id:18446744073709551615}", consumer),
				"SUCCESS {request_id:3}")
			// The Go client's FLOW for the old ID is ignored.
			c.send(flowCmd(consumer, 1))
			c.withConsumer("seeks", sub, test.kind, consumer+1)
			c.send(lastIDCmd(consumer+1, 5))
			c.expect(
				fmt.Sprintf(
					"GET_LAST_MESSAGE_ID_RESPONSE {*request_id:5 consumer_mark_delete_position {ledgerId:%d entryId:%d}}",
					l, uint64(test.mark)))
			c.send(flowCmd(consumer+1, 2))

			for _, next := range test.next {
				c.expect(fmt.Sprintf("MESSAGE {consumer_id:%d message_id {ledgerId:%d entryId:%s *",
					consumer+1, l, next))
			}

			c.sync()
			c.send(closeConsumerCmd(consumer+1, 6))
			c.expect("SUCCESS {request_id:6}")
		})
	}

	c.t = t
}

func TestSeekWithoutTarget(t *testing.T) {
	_, c, _ := newSeekFixture(t)
	c.withConsumer("seeks", "s", exclusive, 1)
	c.send(&pulsarpb.CommandSeek{ConsumerId: num(1), RequestId: num(58)})
	c.expect(`ERROR {request_id:58 error:MetadataError message:"Message id and message publish time were not present"}`)
	c.send(flowCmd(1, 1))
	c.expectEntries(1, 0, 0)
}

func TestSeekClosesAllSharedConsumers(t *testing.T) {
	t.Parallel()
	r, c, l := newSeekFixture(t)
	d := r.connect().withConsumer("seeks", "s", shared, 1)
	c.withConsumer("seeks", "s", shared, 1)
	c.send(&pulsarpb.CommandSeek{ConsumerId: num(1), RequestId: num(74), MessageId: id(l, 2)})
	d.expect("CLOSE_CONSUMER {consumer_id:1 request_id:18446744073709551615}")
	c.expect("CLOSE_CONSUMER {consumer_id:1 request_id:18446744073709551615}", "SUCCESS {request_id:74}")
}

func TestSeekByStandbyClosesTheActiveOne(t *testing.T) {
	t.Parallel()
	r, c, l := newSeekFixture(t)
	named := func(name string) *pulsarpb.CommandSubscribe {
		m := subscribeCmd("seeks", "f", failover, 2, 75)
		m.ConsumerName = &name
		return m
	}
	d := r.connect()
	c.send(named("A"))
	c.expect("SUCCESS {request_id:75}", "ACTIVE_CONSUMER_CHANGE {consumer_id:2 is_active:true}")
	d.send(named("B"))
	d.expect("SUCCESS {request_id:75}", "ACTIVE_CONSUMER_CHANGE {consumer_id:2 is_active:false}")
	d.send(&pulsarpb.CommandSeek{ConsumerId: num(2), RequestId: num(77), MessageId: id(l, 2)})
	c.expect("CLOSE_CONSUMER {consumer_id:2 request_id:18446744073709551615}")
	d.expectAnyOrder("SUCCESS {request_id:77}", "ACTIVE_CONSUMER_CHANGE {consumer_id:2 is_active:true}")
	d.send(flowCmd(2, 1))
	d.expectEntries(2, 2, 2)
}

func TestReaderKeepsPositionAfterSeekByTime(t *testing.T) {
	_, c, l := newSeekFixture(t)
	reader := func(consumer, request uint64) *pulsarpb.CommandSubscribe {
		m := subscribeCmd("seeks", "nd", exclusive, consumer, request)
		m.Durable = proto.Bool(false)
		m.StartMessageId = id(-1, -1)
		return m
	}
	c.send(reader(5, 78))
	c.expect("SUCCESS {request_id:78}")
	c.send(flowCmd(5, 2))
	c.expectEntries(5, 0, 1)
	c.send(&pulsarpb.CommandSeek{ConsumerId: num(5), RequestId: num(79), MessagePublishTime: num(3000)})
	c.expect("CLOSE_CONSUMER {consumer_id:5 *", "SUCCESS {request_id:79}")
	c.send(reader(5, 80))
	c.expect("SUCCESS {request_id:80}")
	c.send(lastIDCmd(5, 81))
	c.expect(fmt.Sprintf("GET_LAST_MESSAGE_ID_RESPONSE {*consumer_mark_delete_position {ledgerId:%d entryId:2}}", l))
	c.send(flowCmd(5, 2))
	c.expectEntries(5, 3, 4)
}

func TestSubscribeWaitsForSeekOnSameConnection(t *testing.T) {
	r, c, l := newSeekFixture(t)
	c.withConsumer("seeks", "s4", exclusive, 7)
	r.store.Hold()
	c.send(&pulsarpb.CommandSeek{ConsumerId: num(7), RequestId: num(83), MessageId: id(l, 2)},
		subscribeCmd("seeks", "s4", exclusive, 8, 84))
	c.expect("CLOSE_CONSUMER {consumer_id:7 *")
	c.sync()
	r.store.Release()
	c.expectAnyOrder("SUCCESS {request_id:83}", "SUCCESS {request_id:84}")
	c.send(flowCmd(8, 1))
	c.expectEntries(8, 2, 2)
}

func TestSubscribeWaitsForSeekOnOtherConnection(t *testing.T) {
	r, c, l := newSeekFixture(t)
	c.withConsumer("seeks", "s", shared, 7)
	d := r.connect()
	r.store.Hold()
	c.send(&pulsarpb.CommandSeek{ConsumerId: num(7), RequestId: num(83), MessageId: id(l, 2)})
	c.expect("CLOSE_CONSUMER {consumer_id:7 *")
	d.send(subscribeCmd("seeks", "s", shared, 8, 84))
	d.sync()
	r.store.Release()
	c.expect("SUCCESS {request_id:83}")
	d.expect("SUCCESS {request_id:84}")
	d.send(flowCmd(8, 1))
	d.expectEntries(8, 2, 2)
}

func TestTwoSeeksPipelined(t *testing.T) {
	_, c, l := newSeekFixture(t)
	c.withConsumer("seeks", "s5", exclusive, 9)
	c.send(
		&pulsarpb.CommandSeek{ConsumerId: num(9), RequestId: num(86), MessageId: id(l, 2)},
		&pulsarpb.CommandSeek{ConsumerId: num(9), RequestId: num(87), MessageId: id(l, 3)},
	)
	c.expect("CLOSE_CONSUMER {consumer_id:9 *")
	c.expectAnyOrder("SUCCESS {request_id:86}",
		`ERROR {request_id:87 error:MetadataError message:"Consumer not found"}`)
}

func TestQueuedEntriesAreDroppedBySeek(t *testing.T) {
	_, c, l := newSeekFixture(t)
	for round := range 20 {
		consumer := uint64(100 + round)
		c.withConsumer("seeks", "fast", shared, consumer)
		c.send(flowCmd(consumer, 1000), &pulsarpb.CommandSeek{
			ConsumerId: &consumer,
			RequestId:  num(3),
			MessageId:  id(l, 0),
		})
		closed := false
		for {
			got := c.receive()
			if got.GetCloseConsumer() != nil {
				closed = true
			} else if got.GetMessage() != nil && closed {
				t.Fatalf("MESSAGE after CLOSE_CONSUMER\n%s", c.transcript())
			} else if got.GetSuccess() != nil {
				break
			}
		}

		if !closed {
			t.Fatalf("SUCCESS before CLOSE_CONSUMER\n%s", c.transcript())
		}

		c.sync()
	}
}

func TestReaderWithoutStartIDResumesAtSeekPosition(t *testing.T) {
	_, c, _ := newSeekFixture(t)
	reader := func(consumer, request uint64, start *pulsarpb.MessageIdData) *pulsarpb.CommandSubscribe {
		m := subscribeCmd("seeks", "nd", exclusive, consumer, request)
		m.Durable = proto.Bool(false)
		m.StartMessageId = start
		return m
	}
	c.send(reader(5, 78, id(-1, -1)))
	c.expect("SUCCESS {request_id:78}")
	c.send(&pulsarpb.CommandSeek{ConsumerId: num(5), RequestId: num(79), MessagePublishTime: num(3000)})
	c.expect("CLOSE_CONSUMER {consumer_id:5 *", "SUCCESS {request_id:79}")
	c.send(reader(5, 80, nil))
	c.expect("SUCCESS {request_id:80}")
	c.send(flowCmd(5, 2))
	c.expectEntries(5, 3, 4)
}

// withReader subscribes a non-durable Exclusive consumer, as a Reader does.
func (c *client) withReader(topic, sub string, consumer uint64, start *pulsarpb.MessageIdData) *client {
	c.t.Helper()
	m := subscribeCmd(topic, sub, exclusive, consumer, 1000+consumer)
	m.Durable = proto.Bool(false)
	m.StartMessageId = start
	c.send(m)

	return c.expect(fmt.Sprintf("SUCCESS {request_id:%d}", 1000+consumer))
}

// lastID sends GET_LAST_MESSAGE_ID and returns the response.
func (c *client) lastID(consumer uint64) *pulsarpb.CommandGetLastMessageIdResponse {
	c.t.Helper()
	m := c.roundTrip(lastIDCmd(consumer, 8)).GetGetLastMessageIdResponse()
	if m == nil || m.LastMessageId == nil || m.ConsumerMarkDeletePosition == nil {
		c.t.Fatalf("incomplete response: %v\n%s", m, c.transcript())
	}

	return m
}

// hasMessageAvailable is the official clients' check for a reader that has read nothing yet.
func hasMessageAvailable(m *pulsarpb.CommandGetLastMessageIdResponse) bool {
	last := position(m.LastMessageId)
	mark := position(m.ConsumerMarkDeletePosition)
	return last.Entry >= 0 && mark.Less(last)
}

// seek sends m and expects the consumer to be closed.
func (c *client) seek(m *pulsarpb.CommandSeek) *client {
	c.t.Helper()
	m.RequestId = num(7)
	c.send(m)
	return c.expect(fmt.Sprintf("CLOSE_CONSUMER {consumer_id:%d *", m.GetConsumerId()), "SUCCESS {request_id:7}")
}

func latestID() *pulsarpb.MessageIdData { return id(1<<63-1, 1<<63-1) }

func earliestID() *pulsarpb.MessageIdData { return id(-1, -1) }

func TestEmptyTopicHasNoMessageAvailable(t *testing.T) {
	f := serve(t)
	c := f.connect()
	for i, start := range []*pulsarpb.MessageIdData{earliestID(), latestID(), nil} {
		topic := fmt.Sprint("reader-", i)
		consumer := uint64(i)
		c.withReader(topic, "r", consumer, start)
		nothing := func(when string) {
			t.Helper()
			m := c.lastID(consumer)
			if position(m.LastMessageId).Entry != -1 || m.LastMessageId.GetBatchIndex() != -1 ||
				hasMessageAvailable(m) {
				t.Errorf("start %v, %s: %v", start, when, m)
			}
		}
		nothing("new")
		c.seek(&pulsarpb.CommandSeek{ConsumerId: &consumer, MessagePublishTime: num(1)}).withReader(topic,
			"r", consumer, start)
		nothing("after a seek by time")
		p := producerCmd(topic, consumer, 3)
		c.send(p)
		c.expect("PRODUCER_SUCCESS *")
		c.publish(consumer, 0, "first")
		c.expect("SEND_RECEIPT *")
		if m := c.lastID(consumer); !hasMessageAvailable(m) || position(m.LastMessageId).Entry != 0 {
			t.Errorf("start %v, with a message: %v", start, m)
		}

		c.send(flowCmd(consumer, 1))
		c.expect(fmt.Sprintf("MESSAGE {consumer_id:%d * *\"first\"", consumer))
	}
}

func TestReaderContinuesAfterSeekToMiddle(t *testing.T) {
	t.Parallel()

	for _, size := range []int{0, 5} {
		t.Run(fmt.Sprint("batches of ", size), func(t *testing.T) {
			f := serve(t)
			c := f.connect().withProducer("reader")
			const n = 100
			for i := range uint64(n) {
				meta := &pulsarpb.MessageMetadata{
					ProducerName: proto.String("p"),
					SequenceId:   num(i),
					PublishTime:  num(1000 + 10*i),
				}
				if size > 0 {
					meta.NumMessagesInBatch = proto.Int32(int32(size))
				}

				data, err := wire.Build(meta, make([]byte, 40))
				if err != nil {
					t.Fatal(err)
				}

				c.sendEntry(&pulsarpb.CommandSend{ProducerId: num(1), SequenceId: num(i)}, data)
				c.expect("SEND_RECEIPT *")
			}

			c.withReader("reader", "r", 2, earliestID())
			c.send(flowCmd(2, 1000))
			c.expectEntries(2, 0, 99)
			c.seek(&pulsarpb.CommandSeek{
				ConsumerId:         num(2),
				MessagePublishTime: num(1000 + 10*50),
			}).withReader("reader", "r", 2, earliestID())
			m := c.lastID(2)
			if !hasMessageAvailable(m) || position(m.ConsumerMarkDeletePosition).Entry != 49 ||
				int(m.LastMessageId.GetBatchIndex()) != size-1 {
				t.Errorf("after the seek: %v", m)
			}

			c.send(flowCmd(2, 1000))
			c.expectEntries(2, 50, 99)
			if last := position(c.lastID(2).LastMessageId); last.Entry != 99 {
				t.Errorf("last message ID = %v, want entry 99", last)
			}

			c.sync()
		})
	}
}

// For an inclusive reader at latest, the client requests the last message ID and seeks to it.
func TestInclusiveReaderAtLatestGetsLastMessage(t *testing.T) {
	f := serve(t)
	c := f.connect().withProducer("reader")

	for i := range uint64(10) {
		c.publish(1, i, fmt.Sprint("m", i))
		c.expect("SEND_RECEIPT *")
	}

	inclusive := func(consumer uint64, java bool) *pulsarpb.CommandMessage {
		t.Helper()
		c.withReader("reader", fmt.Sprint("r", consumer), consumer, latestID())
		last := c.lastID(consumer).LastMessageId
		to := id(int64(last.GetLedgerId()), int64(last.GetEntryId()))
		if n := last.GetBatchIndex(); n >= 0 && java {
			to.AckSet = []int64{-1 << n & 0x3FF}
		} else if n >= 0 {
			to.BatchIndex = &n
		}

		c.seek(&pulsarpb.CommandSeek{ConsumerId: &consumer, MessageId: to})
		c.send(flowCmd(consumer, 100)) // the Go client sends FLOW for the closed ID
		c.withReader("reader", fmt.Sprint("r", consumer), consumer, latestID())
		if m := c.lastID(consumer); !hasMessageAvailable(m) {
			t.Errorf("no message available: %v", m)
		}

		c.send(flowCmd(consumer, 100))
		m := c.receive().GetMessage()
		c.sync()

		return m
	}
	if m := inclusive(1, false); m.GetMessageId().GetEntryId() != 9 {
		t.Errorf("single message: got %v", m)
	}

	c.publishBatch(1, 10, 10)

	for got := 0; got < 2; got++ { // the first reader gets it too
		c.receive()
	}

	if m := inclusive(2, false); m.GetMessageId().GetEntryId() != 10 || m.AckSet != nil {
		t.Errorf("batch, Go client: got %v", m)
	}

	if m := inclusive(3, true); m.GetMessageId().GetEntryId() != 10 || len(m.AckSet) != 1 || m.AckSet[0] != lastOfTen {
		t.Errorf("batch, Java client: got %v", m)
	}
}

func TestNoMessageAvailableAfterSeekToLatest(t *testing.T) {
	f := serve(t)
	c := f.connect().withProducer("reader")

	for i := range uint64(5) {
		c.publish(1, i, "m")
		c.expect("SEND_RECEIPT *")
	}

	c.withReader("reader", "r", 2, earliestID())
	if m := c.lastID(2); !hasMessageAvailable(m) {
		t.Errorf("from earliest: %v", m)
	}

	c.seek(&pulsarpb.CommandSeek{ConsumerId: num(2), MessageId: latestID()}).withReader("reader", "r", 2, nil)
	if m := c.lastID(2); hasMessageAvailable(m) || position(m.ConsumerMarkDeletePosition) != position(m.LastMessageId) {
		t.Errorf("after the seek: %v", m)
	}

	c.send(flowCmd(2, 10))
	c.sync()
	c.publish(1, 5, "next")
	c.expectAnyOrder("SEND_RECEIPT *", `MESSAGE {consumer_id:2 *"next"`)
}

func TestLastMessageIDIsPerPartition(t *testing.T) {
	f := serve(t)
	if err := f.broker.CreatePartitions(t.Context(), topicName(t, "reader"), 3); err != nil {
		t.Fatal(err)
	}

	c := f.connect()
	for i := range uint64(2) { // the third stays empty
		c.send(producerCmd(fmt.Sprint("reader-partition-", i), i, i))
		c.expect("PRODUCER_SUCCESS *")
		c.publish(i, 0, fmt.Sprint("of ", i))
		c.expect("SEND_RECEIPT *")
	}

	for i := range uint64(3) {
		topic := fmt.Sprint("reader-partition-", i)
		c.withReader(topic, "multiTopicsReader-x", i, earliestID()).withConsumer(topic, "s", shared, 10+i)

		for _, consumer := range []uint64{i, 10 + i} {
			m := c.lastID(consumer)
			if m.LastMessageId.GetPartition() != int32(i) || hasMessageAvailable(m) != (i < 2) {
				t.Errorf("partition %d: %v", i, m)
			}

			c.send(flowCmd(consumer, 10))
			if i < 2 {
				c.expect(fmt.Sprintf("MESSAGE {consumer_id:%d message_id {*partition:%d}} *\"of %d\"", consumer, i, i))
			}
		}
	}

	c.sync()
}
