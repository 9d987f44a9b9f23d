package pulsar

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"math"
	"strings"
	"syscall"
	"testing"

	"google.golang.org/protobuf/proto"

	"wayside/edge"
	"wayside/edge/broker"
	"wayside/edge/memory"
	"wayside/wire"
	"wayside/wire/pulsarpb"
)

func TestReceiptsEchoSequenceIDs(t *testing.T) {
	f := serve(t)
	c := f.connect().withProducer("receipts")
	c.publish(1, 7, "single")
	c.expect("SEND_RECEIPT {producer_id:1 sequence_id:7 message_id {ledgerId:* entryId:0} highest_sequence_id:0}")
	c.publishBatch(1, 8, 3)
	c.expect("SEND_RECEIPT {producer_id:1 sequence_id:8 message_id {ledgerId:* entryId:1} highest_sequence_id:10}")
	c.sendEntry(&pulsarpb.CommandSend{ProducerId: num(1), SequenceId: num(12), HighestSequenceId: num(11)},
		entryOf(t, 12, 0, []byte("odd")))
	c.expect("SEND_RECEIPT {producer_id:1 sequence_id:12 message_id {ledgerId:* entryId:2} highest_sequence_id:11}")
	c.publish(1, 13, "")
	c.expect("SEND_RECEIPT {producer_id:1 sequence_id:13 *")
}

func TestReceiptsFollowTheCommitInOrder(t *testing.T) {
	f := serve(t)
	c := f.connect().withProducer("order")
	f.store.Hold()

	for i := range 50 {
		c.publish(1, uint64(i), "m")
	}

	c.sync()
	bad := entryOf(t, 50, 0, []byte("bad"))
	bad[len(bad)-1] ^= 1
	c.sendEntry(&pulsarpb.CommandSend{ProducerId: num(1), SequenceId: num(50)}, bad)
	c.publish(1, 51, "m")
	c.send(closeProducerCmd(1, 9))
	c.sync()
	f.store.Release()

	for i := range 50 {
		c.expect(fmt.Sprintf("SEND_RECEIPT {producer_id:1 sequence_id:%d message_id {ledgerId:* entryId:%d} *", i, i))
	}

	c.expect(
		`SEND_ERROR {producer_id:1 sequence_id:50 error:ChecksumError message:"Checksum failed on the broker"}`,
		"SEND_RECEIPT {producer_id:1 sequence_id:51 message_id {ledgerId:* entryId:50} *",
		"SUCCESS {request_id:9}",
	)
}

func TestEntriesAreDeliveredUnchanged(t *testing.T) {
	f := serve(t)
	c := f.connect().withProducer("bytes").withConsumer("bytes", "s", exclusive, 1)
	c.send(flowCmd(1, 100))

	for i, size := range []int{0, 1, maxCopiedEntry - 100, maxCopiedEntry, 3 * maxCopiedEntry, 1 << 20} {
		meta := &pulsarpb.MessageMetadata{
			ProducerName: proto.String("p"),
			SequenceId:   num(uint64(i)),
			PublishTime:  num(1),
			PartitionKey: proto.String("k"),
		}
		meta.ProtoReflect().SetUnknown([]byte{0xc2, 0x0c, 3, 'n', 'e', 'w'}) // field 200
		data, err := wire.Build(meta, make([]byte, size))
		if err != nil {
			t.Fatal(err)
		}

		if i%2 == 1 {
			data = data[6:] // without a checksum
		}

		c.sendEntry(&pulsarpb.CommandSend{ProducerId: num(1), SequenceId: num(uint64(i))}, data)

		for range 2 {
			got := c.receive()
			if got.GetMessage() != nil && string(got.Entry) != string(data) {
				t.Fatalf("an entry of %d bytes was modified; got %d bytes", len(data), len(got.Entry))
			}
		}
	}
}

func TestRefusedMessages(t *testing.T) {
	f := serve(t)
	c := f.connect().withProducer("refused").withConsumer("refused", "s", shared, 1)
	c.send(flowCmd(1, 100))
	batch := func(count int32, payload []byte, compressed bool, claimed uint32) []byte {
		m := &pulsarpb.MessageMetadata{
			ProducerName:       proto.String("p"),
			SequenceId:         num(3),
			PublishTime:        num(1),
			NumMessagesInBatch: &count,
		}
		if compressed {
			m.Compression = pulsarpb.CompressionType_ZLIB.Enum()
			m.UncompressedSize = &claimed
		}

		data, err := wire.Build(m, payload)
		if err != nil {
			t.Fatal(err)
		}

		return data
	}
	const badCount = `SEND_ERROR {producer_id:1 sequence_id:5 error:MetadataError message:"The batch cannot hold as many messages as it claims"}`
	for name, test := range map[string]struct {
		entry []byte
		set   func(*pulsarpb.CommandSend)
		want  string
	}{
		"maximum count":              {batch(math.MaxInt32, make([]byte, 10), false, 0), nil, badCount},
		"zero count":                 {batch(0, make([]byte, 10), false, 0), nil, badCount},
		"negative count":             {batch(-1, make([]byte, 10), false, 0), nil, badCount},
		"count exceeds payload":      {batch(2, make([]byte, 10), false, 0), nil, badCount},
		"compressed with false size": {batch(math.MaxInt32, make([]byte, 10), true, math.MaxUint32), nil, badCount},
		"invalid metadata": {
			[]byte("\x00\x00\x00\x02\xff\xff"),
			nil,
			`SEND_ERROR {producer_id:1 sequence_id:5 error:MetadataError message:"Metadata cannot be read"}`,
		},
		"empty entry": {
			nil,
			nil,
			`SEND_ERROR {producer_id:1 sequence_id:5 error:MetadataError message:"Metadata cannot be read"}`,
		},
		"truncated metadata": {
			[]byte("\x00\x00\xff\x02\xff"),
			nil,
			`SEND_ERROR {producer_id:1 sequence_id:5 error:MetadataError message:"Metadata cannot be read"}`,
		},
		"message id": {entryOf(t, 3, 0, nil), func(m *pulsarpb.CommandSend) { m.MessageId = id(1, 1) },
			`SEND_ERROR {producer_id:1 sequence_id:5 error:NotAllowedError message:"Only shadow topic supports sending messages with messageId"}`},
	} {
		t.Run(name, func(t *testing.T) {
			c.t = t
			m := &pulsarpb.CommandSend{ProducerId: num(1), SequenceId: num(3), HighestSequenceId: num(5)}
			if test.set != nil {
				test.set(m)
			}

			c.sendEntry(m, test.entry)
			c.expect(test.want)
		})
	}

	c.t = t
	c.publish(1, 9, "good")
	c.expectAnyOrder("SEND_RECEIPT {producer_id:1 sequence_id:9 *", `MESSAGE *"good"`)
	f.stop()
	if used, _ := f.broker.Memory().Usage(memory.PoolPublish); used != 0 {
		t.Errorf("memory of refused messages is still held: %d bytes", used)
	}
}

func TestDuplicatesGetAReceipt(t *testing.T) {
	f := serve(t, func(_ *Options, o *broker.Options) { o.Deduplication = true })
	c := f.connect()
	m := producerCmd("dedup", 1, 1)
	m.ProducerName = proto.String("named")
	c.send(m)
	c.expect("PRODUCER_SUCCESS {request_id:1 producer_name:\"named\" last_sequence_id:-1 *")
	c.publish(1, 5, "a")
	c.expect("SEND_RECEIPT {producer_id:1 sequence_id:5 message_id {ledgerId:* entryId:0} *")
	c.publish(1, 5, "a")
	c.expect(
		"SEND_RECEIPT {producer_id:1 sequence_id:5 message_id {ledgerId:18446744073709551615 entryId:18446744073709551615} *")
	c.send(closeProducerCmd(1, 2))
	c.expect("SUCCESS {request_id:2}")
	m.RequestId = num(3)
	c.send(m)
	c.expect("PRODUCER_SUCCESS {request_id:3 producer_name:\"named\" last_sequence_id:5 *")
}

func TestStoreFailureClosesProducersWithoutResponses(t *testing.T) {
	f := serve(t)
	c := f.connect().withProducer("failing")
	f.store.Hold()

	for i := range 5 {
		c.publish(1, uint64(i), "m")
	}

	c.sync()
	f.store.Fail(errors.New("no space"))
	f.store.Release()
	c.expect("CLOSE_PRODUCER {producer_id:1 request_id:18446744073709551615}")
	c.publish(1, 5, "late")
	c.sync()
	f.store.Fail(nil)
	again := producerCmd("failing", 1, 4)
	again.Epoch = num(1)
	c.send(again)
	c.expect("PRODUCER_SUCCESS {request_id:4 *")

	for i := range 6 {
		c.publish(1, uint64(i), "m")
		c.expect(fmt.Sprintf("SEND_RECEIPT {producer_id:1 sequence_id:%d message_id {ledgerId:* entryId:%d} *", i, i))
	}
}

func TestTerminatedTopic(t *testing.T) {
	f := serve(t)
	c := f.connect().withProducer("ended").withConsumer("ended", "s", exclusive, 1)
	java := f.dial()
	java.send(&pulsarpb.CommandConnect{
		ClientVersion:   proto.String("Pulsar-Java-v4.0.7"),
		ProtocolVersion: proto.Int32(21),
	})
	java.expect("CONNECTED *")
	java.withConsumer("ended", "j", exclusive, 1)
	c.publish(1, 0, "last")
	at := c.receive().GetSendReceipt().GetMessageId()
	if _, err := f.broker.Terminate(t.Context(), topicName(t, "ended")); err != nil {
		t.Fatal(err)
	}

	c.expect("CLOSE_PRODUCER {producer_id:1 *")
	c.publish(1, 1, "ignored")
	c.sync()
	c.send(producerCmd("ended", 2, 9))
	c.expect(`ERROR {request_id:9 error:TopicTerminatedError message:"Topic was already terminated"}`)

	for _, x := range []*client{java, c} {
		x.send(flowCmd(1, 1))
		x.expect(`MESSAGE *"last"`)
		x.send(ackCmd(1, 2, id(int64(at.GetLedgerId()), 0)))
		if x == java {
			x.expectAnyOrder("REACHED_END_OF_TOPIC {consumer_id:1}", "ACK_RESPONSE *")
		} else {
			x.expect("ACK_RESPONSE *")
		}

		x.sync()
	}

	c.withConsumer("ended", "late", exclusive, 7)
}

func TestReplySlotsPauseReading(t *testing.T) {
	f := serve(t, func(o *Options, _ *broker.Options) { o.Replies = 4 })
	c := f.connect().withProducer("slots")
	f.store.Hold()

	for i := range 20 {
		c.publish(1, uint64(i), "m")
	}

	eventually(t, "the reader waits for a slot", func() bool { return f.onlySession().reader.paused.Load() })
	if used := f.onlySession().slots.used.Load(); used != 4 {
		t.Errorf("%d slots in use, want 4", used)
	}

	f.store.Release()

	for i := range 20 {
		c.expect(fmt.Sprintf("SEND_RECEIPT {producer_id:1 sequence_id:%d *", i))
	}
}

func TestMemoryLimitPausesReading(t *testing.T) {
	f := serve(t, func(_ *Options, o *broker.Options) { o.Memory = memory.NewLimiter(1 << 20) })
	c := f.connect().withProducer("memory")
	f.store.Hold()
	_, limit := f.broker.Memory().Usage(memory.PoolPublish)
	n := int(limit/(64<<10)) + 4
	sent := make(chan struct{})
	go func() {
		defer close(sent)

		for i := range n {
			c.publish(1, uint64(i), string(make([]byte, 64<<10)))
		}
	}()
	eventually(t, "the reader waits for memory", func() bool { return f.onlySession().reader.paused.Load() })
	if used, _ := f.broker.Memory().Usage(memory.PoolPublish); used > limit {
		t.Errorf("%d bytes taken of %d", used, limit)
	}

	f.store.Release()

	for i := range n {
		c.expect(fmt.Sprintf("SEND_RECEIPT {producer_id:1 sequence_id:%d *", i))
	}

	<-sent
}

// After these errors, CLOSE_PRODUCER replaces the SEND_ERROR.
func TestErrorsThatCloseTheProducerSendNoSendError(t *testing.T) {
	f := serve(t)
	c := f.connect().withProducer("unanswered")
	c.sync()
	s := f.onlySession()
	p := s.producerCmds.producers.entries[1]
	for _, err := range []error{
		edge.ErrClosed, fmt.Errorf("%w: disk", edge.ErrStorage), edge.ErrLogFailed, edge.ErrStoreFull,
		edge.ErrTerminated, edge.ErrQuotaHold,
	} {
		if !s.slots.tryAcquire() {
			t.Fatal("no slot")
		}

		p.sendCallback(7, 0, s.srv.entryBuffers.get(1))(edge.Receipt{}, err)
		c.sync()
	}

	s.slots.tryAcquire()
	p.sendCallback(7, 9, s.srv.entryBuffers.get(1))(edge.Receipt{}, edge.ErrUnauthorized)
	c.expect(`SEND_ERROR {producer_id:1 sequence_id:9 error:AuthorizationError message:"Client is not authorized"}`)
	c.sync()
	eventually(t, "all reply slots are released", func() bool { return s.slots.used.Load() == 0 })
}

// As in Pulsar, a batch is deduplicated by its first sequence ID. If that drops new messages, the
// producer is logged.
func TestPartlyDuplicateBatchIsDroppedAndLogged(t *testing.T) {
	f := serve(t, func(o *Options, e *broker.Options) {
		e.Deduplication = true
		e.Logger = o.Logger
	})
	c := f.connect()
	m := producerCmd("mixed", 1, 1)
	m.ProducerName = proto.String("meter")
	c.send(m)
	c.expect("PRODUCER_SUCCESS *")
	send := func(first, last uint64, want string) {
		t.Helper()
		c.sendEntry(&pulsarpb.CommandSend{
			ProducerId:        num(1),
			SequenceId:        &first,
			HighestSequenceId: &last,
			NumMessages:       proto.Int32(int32(last - first + 1)),
		},
			entryOf(t, first, int(last-first+1), make([]byte, 200)))
		c.expect(fmt.Sprintf("SEND_RECEIPT {producer_id:1 sequence_id:%d message_id {%s} *", first, want))
	}
	const dropped = "ledgerId:18446744073709551615 entryId:18446744073709551615"
	send(0, 5, "ledgerId:* entryId:0")
	send(6, 8, "ledgerId:* entryId:1")
	send(7, 8, dropped)
	send(7, 10, dropped)
	send(12, 15, "ledgerId:* entryId:2")
	lines := f.log.matching("a batch with new messages")
	if len(lines) != 1 || !strings.Contains(lines[0], "producer=meter") || !strings.Contains(lines[0], "mixed") {
		t.Errorf("%q", lines)
	}

	if n := f.broker.Stats().Duplicates; n != 6 {
		t.Errorf("Duplicates = %d, want 6", n)
	}
}

// Every accepted message can be delivered within the client's frame limit, even with an ack_set and
// the largest IDs.
func TestDeliveredFramesFitClientLimit(t *testing.T) {
	const m = 64 << 10
	f := serve(t, func(o *Options, _ *broker.Options) { o.MaxMessageSize = m })
	c := f.connect().withProducer("long")
	batch := func(n, size int) []byte {
		data, err := wire.Build(&pulsarpb.MessageMetadata{
			ProducerName:       proto.String("p"),
			SequenceId:         num(0),
			PublishTime:        num(1),
			NumMessagesInBatch: proto.Int32(int32(n)),
		}, make([]byte, size))
		if err != nil {
			t.Fatal(err)
		}

		return data
	}
	s := subscribeCmd("long", "s", shared, 1<<63, 2)
	c.send(s)
	c.expect("SUCCESS *")
	// The shortest SEND has two one-byte fields and its type.
	const command = 2 + 2 + 4
	for _, n := range []int{1, 64, 6400, 9000} {
		limit := m + 10<<10 - 8 - command
		room := limit - len(batch(n, 0))
		stored := false
		for _, less := range []int{0, 64, 200, 4 << 10, 10 << 10} {
			c.sendEntry(&pulsarpb.CommandSend{ProducerId: num(1), SequenceId: num(0)}, batch(n, room-less))
			got := c.receive()
			early := got.GetMessage() != nil // leftover permits let the MESSAGE overtake the receipt
			if early {
				got = c.receive()
			}

			if got.GetSendReceipt() == nil {
				if got.GetSendError().GetError() != pulsarpb.ServerError_NotAllowedError {
					t.Fatalf("%v", got)
				}

				continue
			}

			stored = true
			at := id(int64(got.GetSendReceipt().GetMessageId().GetLedgerId()),
				int64(got.GetSendReceipt().GetMessageId().GetEntryId()))
			c.send(flowCmd(1<<63, uint32(n)))
			if !early {
				c.receive()
			}

			for range (n + 63) / 64 { // acknowledge all but the last message of each word
				at.AckSet = append(at.AckSet, -1<<63)
			}

			c.send(ackCmd(1<<63, 3, at))
			c.expect("ACK_RESPONSE *")
			c.send(&pulsarpb.CommandRedeliverUnacknowledgedMessages{
				ConsumerId: num(1 << 63),
				MessageIds: []*pulsarpb.MessageIdData{at},
			}, flowCmd(1<<63, uint32(n)))
			again := c.receive()
			badFrame := again.Frame == nil || len(again.Frame) > m+10<<10
			wantAckSet := less == 10<<10 && n == 6400
			if badFrame || (wantAckSet && len(again.GetMessage().GetAckSet()) == 0) {
				t.Errorf("a batch of %d messages and %d bytes was delivered in a frame of %d",
					n, room-less, len(again.Frame))
			}

			at.AckSet = nil
			c.send(ackCmd(1<<63, 4, at))
			c.expect("ACK_RESPONSE *")
		}

		if !stored {
			t.Errorf("no batch of %d was stored", n)
		}
	}
}

func TestResponsesFollowSendOrder(t *testing.T) {
	f := serve(t, func(_ *Options, o *broker.Options) { o.Deduplication = true })
	c := f.connect()
	p := producerCmd("order", 1, 1)
	p.ProducerName = proto.String("p")
	c.send(p)
	c.expect("PRODUCER_SUCCESS *")
	broken := func(sequence uint64) {
		data := entryOf(t, sequence, 0, []byte("bad"))
		data[len(data)-1] ^= 1
		c.sendEntry(&pulsarpb.CommandSend{ProducerId: num(1), SequenceId: &sequence}, data)
	}
	f.store.Hold()
	c.publish(1, 0, "a")
	c.publish(1, 0, "a") // duplicates a message that is not durable yet
	broken(1)
	c.publish(1, 2, "c")
	c.publish(1, 2, "c")
	c.sync()
	f.store.Release()
	const duplicate = "{ledgerId:18446744073709551615 entryId:18446744073709551615}"
	c.expect(
		"SEND_RECEIPT {producer_id:1 sequence_id:0 message_id {ledgerId:* entryId:0} *",
		"SEND_RECEIPT {producer_id:1 sequence_id:0 message_id "+duplicate+" *",
		"SEND_ERROR {producer_id:1 sequence_id:1 error:ChecksumError *",
		"SEND_RECEIPT {producer_id:1 sequence_id:2 message_id {ledgerId:* entryId:1} *",
		"SEND_RECEIPT {producer_id:1 sequence_id:2 message_id "+duplicate+" *",
	)
	c.publish(1, 1, "late") // below the stored sequence ID
	c.expect("SEND_RECEIPT {producer_id:1 sequence_id:1 message_id " + duplicate + " *")
}

func TestEveryReceiptHasAMessageID(t *testing.T) {
	f := serve(t, func(_ *Options, o *broker.Options) { o.Deduplication = true })
	c := f.connect()
	persistent := producerCmd("ids", 1, 1)
	nonPersistent := producerCmd("ids", 2, 2)
	nonPersistent.Topic = proto.String("non-persistent://public/default/ids")

	for _, m := range []*pulsarpb.CommandProducer{persistent, nonPersistent} {
		m.ProducerName = proto.String("p")
		c.send(m)
		c.expect("PRODUCER_SUCCESS *")
	}

	for _, producer := range []uint64{1, 1, 2} { // the second is a duplicate
		c.publish(producer, 0, "m")
		m := c.receive().GetSendReceipt()
		if m.GetMessageId() == nil || m.MessageId.LedgerId == nil || m.MessageId.EntryId == nil {
			t.Errorf("receipt %v", m)
		}
	}
}

// Topic events are reported by CLOSE_PRODUCER, because the Go and C++ clients react to SEND_ERROR
// by closing the connection or dropping later responses. SENDs in flight are ignored without a
// response.
func TestCloseProducerReplacesSendErrors(t *testing.T) {
	ctx := t.Context()
	name := topicName(t, "t")
	for what, trigger := range map[string]func(f *fixture, other *client){
		"store fails": func(f *fixture, _ *client) { f.store.Fail(errors.New("no space")) },
		"terminated":  func(f *fixture, _ *client) { f.evictProducer(func() { f.broker.Terminate(ctx, name) }) },
		"unloaded":    func(f *fixture, _ *client) { f.evictProducer(func() { f.broker.Unload(ctx, name) }) },
		"deleted":     func(f *fixture, _ *client) { f.evictProducer(func() { f.broker.Delete(ctx, name, true) }) },
		"fenced": func(f *fixture, other *client) {
			m := producerCmd("t", 1, 1)
			m.ProducerAccessMode = pulsarpb.ProducerAccessMode_ExclusiveWithFencing.Enum()
			f.evictProducer(func() { other.send(m) })
		},
	} {
		t.Run(what, func(t *testing.T) {
			f := serve(t)
			other := f.connect()
			c := f.connect().withProducer("t")
			f.store.Hold()
			c.publish(1, 0, "before")
			c.sync()
			trigger(f, other)

			for i := range uint64(5) {
				c.publish(1, 1+i, "meanwhile")
			}

			c.publishBatch(1, 6, 3)
			c.sync()
			f.store.Release()
			got := c.receive()
			if got.GetSendReceipt() != nil { // for the first message
				got = c.receive()
			}

			if got.GetCloseProducer() == nil {
				t.Fatalf("got %v\n%s", got.BaseCommand, c.transcript())
			}

			c.publish(1, 9, "later")
			bad := entryOf(t, 10, 0, []byte("bad"))
			bad[len(bad)-1] ^= 1
			c.sendEntry(&pulsarpb.CommandSend{ProducerId: num(1), SequenceId: num(10)}, bad)
			c.sync()
			f.store.Fail(nil)
		})
	}
}

// evictProducer runs begin in the background and waits until the core has removed the shared
// producer of topic t. The client may not have been notified yet.
func (f *fixture) evictProducer(begin func()) {
	f.t.Helper()
	topic, err := f.broker.Open(f.t.Context(), topicName(f.t, "t"), false)
	if err != nil {
		f.t.Fatal(err)
	}

	done := make(chan struct{})
	go func() {
		defer close(done)

		begin()
	}()
	f.t.Cleanup(func() { <-done })
	eventually(f.t, "the producer is removed", func() bool {
		for _, p := range topic.Stats().Publishers {
			if p.Access == edge.AccessShared {
				return false
			}
		}

		return true
	})
}

func TestSendErrorHasHighestSequenceID(t *testing.T) {
	c := serve(t).connect().withProducer("batch")
	data := entryOf(t, 3, 3, make([]byte, 60))
	data[len(data)-1] ^= 1
	c.sendEntry(&pulsarpb.CommandSend{
		ProducerId:        num(1),
		SequenceId:        num(3),
		HighestSequenceId: num(5),
		NumMessages:       proto.Int32(3),
	}, data)
	c.expect("SEND_ERROR {producer_id:1 sequence_id:5 error:ChecksumError *")
	c.publish(1, 6, "good")
	c.expect("SEND_RECEIPT {producer_id:1 sequence_id:6 *")
}

func TestRecreatedProducerGetsNoOldReceipts(t *testing.T) {
	f := serve(t)
	c := f.connect().withProducer("life")
	f.store.Hold()

	for i := range uint64(5) {
		c.publish(1, i, "m")
	}

	c.sync()
	f.store.Fail(errors.New("no space"))
	f.store.Release()
	c.expect("CLOSE_PRODUCER {producer_id:1 *")

	for i := range uint64(100) { // still in flight
		c.publish(1, 5+i, "m")
	}

	c.sync()
	f.store.Fail(nil)
	again := producerCmd("life", 1, 4)
	again.Epoch = num(1)
	c.send(again)

	for i := range 105 {
		if i == 0 {
			c.expect("PRODUCER_SUCCESS {request_id:4 *")
		}

		c.publish(1, uint64(i), "m")
		c.expect(fmt.Sprintf("SEND_RECEIPT {producer_id:1 sequence_id:%d message_id {ledgerId:* entryId:%d} *", i, i))
	}

	c.sync()
}

// The Go client can write SENDs meant for the old producer after its request for the new one.
// Storing them would turn the unanswered messages into duplicates.
func TestSendCannotOvertakeUnansweredSend(t *testing.T) {
	for _, late := range []bool{false, true} { // whether the SEND arrives after the broker has closed the producer
		f := serve(t, func(_ *Options, o *broker.Options) { o.Deduplication = true })
		c := f.connect()
		m := producerCmd("overtaken", 1, 1)
		m.ProducerName = proto.String("sensor")
		c.send(m)
		c.expect("PRODUCER_SUCCESS *")
		f.store.Hold()
		c.publish(1, 0, "0")
		c.sync()
		f.store.Fail(errors.New("no space"))
		f.store.Release()
		c.expect("CLOSE_PRODUCER {producer_id:1 *")
		f.store.Fail(nil)
		first := 0
		if late {
			m.Epoch = num(1)
			m.RequestId = num(2)
			c.send(m)
			c.expect("PRODUCER_SUCCESS *")
			c.publish(1, 0, "0")
			c.expect("SEND_RECEIPT *")
			if err := f.broker.Unload(t.Context(), topicName(t, "overtaken")); err != nil {
				t.Fatal(err)
			}

			c.expect("CLOSE_PRODUCER {producer_id:1 *")
			c.publish(1, 1, "1")
			c.sync()
			first = 1
		}

		m.Epoch = num(2)
		m.RequestId = num(3)
		c.send(m)
		c.expect("PRODUCER_SUCCESS *")
		c.publish(1, 7, "7")
		c.expectClosed()
		again := f.connect()
		again.send(m)
		again.expect("PRODUCER_SUCCESS *")

		for i := first; i < 8; i++ {
			again.publish(1, uint64(i), "m")
			again.expect(fmt.Sprintf("SEND_RECEIPT {producer_id:1 sequence_id:%d message_id {ledgerId:* entryId:%d} *",
				i, i))
		}
	}
}

// The client has received CLOSE_PRODUCER, but the store has not yet processed the SEND that
// preceded it.
func TestRecreatedProducerWaitsForPendingSends(t *testing.T) {
	f := serve(t)
	c := f.connect().withProducer("overtaken")
	topic, err := f.broker.Open(t.Context(), topicName(t, "overtaken"), false)
	if err != nil {
		t.Fatal(err)
	}

	other, err := topic.AddProducer(t.Context(), edge.ProducerOptions{}, stubProducer{}, stubProducer{})
	if err != nil {
		t.Fatal(err)
	}

	failed := make(chan struct{})
	sent := make(chan struct{})
	late, resume := context.WithCancel(t.Context())
	defer resume()

	f.store.Fail(errors.New("no space"))
	other.Publish(edge.Message{Data: []byte("m"), Meta: edge.EntryMetadata{Messages: 1}}, func(edge.Receipt, error) {
		close(failed)
		<-sent
	})
	<-failed
	f.store.Fail(nil)
	other.Close(func() { <-late.Done() }) // blocks the store between CLOSE_PRODUCER and the SEND's callback
	c.publish(1, 0, "0")
	c.sync()
	close(sent)
	c.expect("CLOSE_PRODUCER {producer_id:1 *")
	c.send(producerCmd("overtaken", 1, 2))

	for range 50 { // a premature response would arrive here
		c.sync()
	}

	resume()
	c.expect("PRODUCER_SUCCESS *")
	c.publish(1, 7, "7")
	c.expectClosed()
}

// stubProducer is a producer without a connection.
type stubProducer struct{}

func (stubProducer) Ready(int64) {}

func (stubProducer) Closed(error) {}

func (stubProducer) Alive(context.Context) bool { return true }

func (stubProducer) Address() string { return "" }

func (stubProducer) Principal() string { return "" }

func (stubProducer) Version() string { return "" }

func TestDeviceFailureIsReportedToPublishers(t *testing.T) {
	const want = "The broker cannot write to its storage: read-only file system"
	f := serve(t)
	c := f.connect().withProducer("t")
	f.store.Hold()
	c.publish(1, 0, "first")
	c.publish(1, 1, "second")
	c.sync()
	f.store.Fail(&fs.PathError{Op: "write", Path: "/data/journal", Err: syscall.EROFS})
	f.store.Release()
	e := c.receive().GetSendError()
	if e.GetError() != pulsarpb.ServerError_PersistenceError || e.GetMessage() != want || e.GetSequenceId() != 0 {
		t.Fatalf("want SEND_ERROR %q for the first message:\n%s", want, c.transcript())
	}

	if c.receive().GetCloseProducer() == nil {
		t.Fatalf("want CLOSE_PRODUCER:\n%s", c.transcript())
	}

	again := f.connect()
	again.send(producerCmd("t", 1, 1))
	if e := again.receive().GetError(); e.GetError() != pulsarpb.ServerError_PersistenceError ||
		e.GetMessage() != want {
		t.Errorf("want ERROR %q for a new producer:\n%s", want, again.transcript())
	}

	f.store.Fail(nil)
	f.connect().withProducer("t")
}
