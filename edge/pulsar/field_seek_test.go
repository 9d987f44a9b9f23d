package pulsar

import (
	"fmt"
	"testing"

	"google.golang.org/protobuf/proto"

	"wayside/wire"
	"wayside/wire/pulsarpb"
)

// withReader subscribes a non-durable Exclusive consumer, as a Reader does.
func (c *client) reading(topic, sub string, consumer uint64, start *pulsarpb.MessageIdData) *client {
	c.t.Helper()
	m := subscribeCmd(topic, sub, exclusive, consumer, 1000+consumer)
	m.Durable, m.StartMessageId = proto.Bool(false), start
	c.say(m)
	return c.hear(fmt.Sprintf("SUCCESS {request_id:%d}", 1000+consumer))
}

// lastID sends GET_LAST_MESSAGE_ID and returns the response.
func (c *client) lastID(consumer uint64) *pulsarpb.CommandGetLastMessageIdResponse {
	c.t.Helper()
	m := c.answered(lastIDCmd(consumer, 8)).GetGetLastMessageIdResponse()
	if m == nil || m.LastMessageId == nil || m.ConsumerMarkDeletePosition == nil {
		c.t.Fatalf("incomplete response: %v\n%s", m, c.story())
	}
	return m
}

// hasMessageAvailable is the official clients' check for a reader that has read nothing yet.
func more(m *pulsarpb.CommandGetLastMessageIdResponse) bool {
	last, mark := position(m.LastMessageId), position(m.ConsumerMarkDeletePosition)
	return last.Entry >= 0 && mark.Less(last)
}

// seek sends m and expects the consumer to be closed.
func (c *client) seek(m *pulsarpb.CommandSeek) *client {
	c.t.Helper()
	m.RequestId = num(7)
	c.say(m)
	return c.hear(fmt.Sprintf("CLOSE_CONSUMER {consumer_id:%d *", m.GetConsumerId()), "SUCCESS {request_id:7}")
}

func latestID() *pulsarpb.MessageIdData   { return id(1<<63-1, 1<<63-1) }
func earliestID() *pulsarpb.MessageIdData { return id(-1, -1) }

func TestFieldSK01AnEmptyTopicHasNothing(t *testing.T) {
	r := serve(t)
	c := r.connect()
	for i, start := range []*pulsarpb.MessageIdData{earliestID(), latestID(), nil} {
		topic, consumer := fmt.Sprint("reader-", i), uint64(i)
		c.reading(topic, "r", consumer, start)
		nothing := func(when string) {
			t.Helper()
			if m := c.lastID(consumer); position(m.LastMessageId).Entry != -1 || m.LastMessageId.GetBatchIndex() != -1 || more(m) {
				t.Errorf("start %v, %s: %v", start, when, m)
			}
		}
		nothing("new")
		c.seek(&pulsarpb.CommandSeek{ConsumerId: &consumer, MessagePublishTime: num(1)}).reading(topic, "r", consumer, start)
		nothing("after a seek by time")
		p := producerCmd(topic, consumer, 3)
		c.say(p)
		c.hear("PRODUCER_SUCCESS *")
		c.publish(consumer, 0, "first")
		c.hear("SEND_RECEIPT *")
		if m := c.lastID(consumer); !more(m) || position(m.LastMessageId).Entry != 0 {
			t.Errorf("start %v, with a message: %v", start, m)
		}
		c.say(flowCmd(consumer, 1))
		c.hear(fmt.Sprintf("MESSAGE {consumer_id:%d * *\"first\"", consumer))
	}
}

func TestFieldSK03AReaderGoesOnFromTheMiddleToTheEnd(t *testing.T) {
	for _, size := range []int{0, 5} {
		t.Run(fmt.Sprint("batches of ", size), func(t *testing.T) {
			r := serve(t)
			c := r.connect().producing("reader")
			const n = 100
			for i := range uint64(n) {
				meta := &pulsarpb.MessageMetadata{ProducerName: proto.String("p"), SequenceId: num(i), PublishTime: num(1000 + 10*i)}
				if size > 0 {
					meta.NumMessagesInBatch = proto.Int32(int32(size))
				}
				data, err := wire.Build(meta, make([]byte, 40))
				if err != nil {
					t.Fatal(err)
				}
				c.sendEntry(&pulsarpb.CommandSend{ProducerId: num(1), SequenceId: num(i)}, data)
				c.hear("SEND_RECEIPT *")
			}
			c.reading("reader", "r", 2, earliestID())
			c.say(flowCmd(2, 1000))
			c.hearEntries(2, 0, 99)
			c.seek(&pulsarpb.CommandSeek{ConsumerId: num(2), MessagePublishTime: num(1000 + 10*50)}).reading("reader", "r", 2, earliestID())
			m := c.lastID(2)
			if !more(m) || position(m.ConsumerMarkDeletePosition).Entry != 49 || int(m.LastMessageId.GetBatchIndex()) != size-1 {
				t.Errorf("after the seek: %v", m)
			}
			c.say(flowCmd(2, 1000))
			c.hearEntries(2, 50, 99)
			if last := position(c.lastID(2).LastMessageId); last.Entry != 99 {
				t.Errorf("last message ID = %v, want entry 99", last)
			}
			c.sync()
		})
	}
}

// For an inclusive reader at latest, the client requests the last message ID and seeks to it.
func TestFieldSK05TheLastMessageCanBeReadInclusively(t *testing.T) {
	r := serve(t)
	c := r.connect().producing("reader")
	for i := range uint64(10) {
		c.publish(1, i, fmt.Sprint("m", i))
		c.hear("SEND_RECEIPT *")
	}
	inclusive := func(consumer uint64, java bool) *pulsarpb.CommandMessage {
		t.Helper()
		c.reading("reader", fmt.Sprint("r", consumer), consumer, latestID())
		last := c.lastID(consumer).LastMessageId
		to := id(int64(last.GetLedgerId()), int64(last.GetEntryId()))
		if n := last.GetBatchIndex(); n >= 0 && java {
			to.AckSet = []int64{-1 << n & 0x3FF}
		} else if n >= 0 {
			to.BatchIndex = &n
		}
		c.seek(&pulsarpb.CommandSeek{ConsumerId: &consumer, MessageId: to})
		c.say(flowCmd(consumer, 100)) // the Go client sends FLOW for the closed ID
		c.reading("reader", fmt.Sprint("r", consumer), consumer, latestID())
		if m := c.lastID(consumer); !more(m) {
			t.Errorf("no message available: %v", m)
		}
		c.say(flowCmd(consumer, 100))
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

func TestFieldSK07NothingIsAvailableBehindLatest(t *testing.T) {
	r := serve(t)
	c := r.connect().producing("reader")
	for i := range uint64(5) {
		c.publish(1, i, "m")
		c.hear("SEND_RECEIPT *")
	}
	c.reading("reader", "r", 2, earliestID())
	if m := c.lastID(2); !more(m) {
		t.Errorf("from earliest: %v", m)
	}
	c.seek(&pulsarpb.CommandSeek{ConsumerId: num(2), MessageId: latestID()}).reading("reader", "r", 2, nil)
	if m := c.lastID(2); more(m) || position(m.ConsumerMarkDeletePosition) != position(m.LastMessageId) {
		t.Errorf("after the seek: %v", m)
	}
	c.say(flowCmd(2, 10))
	c.sync()
	c.publish(1, 5, "next")
	c.hearInAnyOrder("SEND_RECEIPT *", `MESSAGE {consumer_id:2 *"next"`)
}

func TestFieldSK09EachPartitionAnswersForItself(t *testing.T) {
	r := serve(t)
	if err := r.broker.CreatePartitions(t.Context(), topicName(t, "reader"), 3); err != nil {
		t.Fatal(err)
	}
	c := r.connect()
	for i := range uint64(2) { // the third stays empty
		c.say(producerCmd(fmt.Sprint("reader-partition-", i), i, i))
		c.hear("PRODUCER_SUCCESS *")
		c.publish(i, 0, fmt.Sprint("of ", i))
		c.hear("SEND_RECEIPT *")
	}
	for i := range uint64(3) {
		topic := fmt.Sprint("reader-partition-", i)
		c.reading(topic, "multiTopicsReader-x", i, earliestID()).consuming(topic, "s", shared, 10+i)
		for _, consumer := range []uint64{i, 10 + i} {
			m := c.lastID(consumer)
			if m.LastMessageId.GetPartition() != int32(i) || more(m) != (i < 2) {
				t.Errorf("partition %d: %v", i, m)
			}
			c.say(flowCmd(consumer, 10))
			if i < 2 {
				c.hear(fmt.Sprintf("MESSAGE {consumer_id:%d message_id {*partition:%d}} *\"of %d\"", consumer, i, i))
			}
		}
	}
	c.sync()
}
