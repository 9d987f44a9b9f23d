package kafka

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"math"
	"math/rand/v2"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/klauspost/compress/zstd"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"wayside/edge"
	"wayside/edge/broker"
	"wayside/edge/catalog"
	"wayside/edge/memory"
	"wayside/wire"
)

// rawBatch describes a record batch for a scripted client.
type rawBatch struct {
	id       int64 // -1 without idempotence
	epoch    int16
	sequence int32
	values   []string
	flags    int16 // zstdFlag also compresses the records
}

const zstdFlag = 4

// sequenced returns a batch of the idempotent producer 1.
func sequenced(sequence int32, values ...string) rawBatch {
	return rawBatch{id: 1, sequence: sequence, values: values}
}

func unsequenced(values ...string) rawBatch {
	return rawBatch{id: -1, epoch: -1, sequence: -1, values: values}
}

func (b rawBatch) encode() []byte {
	out := kmsg.RecordBatch{
		Magic: 2, Attributes: b.flags, ProducerID: b.id, ProducerEpoch: b.epoch, FirstSequence: b.sequence,
		FirstTimestamp: 1, NumRecords: int32(len(b.values)), LastOffsetDelta: int32(len(b.values) - 1),
	}
	for i, value := range b.values {
		r := kmsg.Record{OffsetDelta: int32(i), Value: []byte(value)}
		r.Length = int32(len(r.AppendTo(nil)) - 1)
		out.Records = r.AppendTo(out.Records)
	}

	if b.flags == zstdFlag {
		out.Records = zstd.EncodeTo(nil, out.Records)
	}

	out.Length = int32(49 + len(out.Records))
	data := out.AppendTo(nil)
	binary.BigEndian.PutUint32(data[17:], crc32.Checksum(data[21:], crc32.MakeTable(crc32.Castagnoli)))

	return data
}

// to returns a request with the batch for partition 0.
func (b rawBatch) to(topic string) *kmsg.ProduceRequest {
	return &kmsg.ProduceRequest{Version: 9, Acks: -1, Topics: []kmsg.ProduceRequestTopic{
		{Topic: topic, Partitions: []kmsg.ProduceRequestTopicPartition{{Records: b.encode()}}},
	}}
}

// wantAnswer reads the response to a request for one partition and returns its error message.
func (c *testClient) wantAnswer(req *kmsg.ProduceRequest, id int32, code errorCode, offset int64) (message string) {
	c.t.Helper()
	got := c.receive(req, id).(*kmsg.ProduceResponse).Topics[0].Partitions[0]
	if got.ErrorMessage != nil {
		message = *got.ErrorMessage
	}

	if got.ErrorCode != code || got.BaseOffset != offset {
		c.t.Fatalf("got code %d (%s) and offset %d, want code %d and offset %d",
			got.ErrorCode, message, got.BaseOffset, code, offset)
	}

	return message
}

// wantOffset produces to the topic "t".
func (c *testClient) wantOffset(b rawBatch, offset int64) {
	c.t.Helper()
	req := b.to("t")
	c.wantAnswer(req, c.send(req), errNone, offset)
}

// wantCode produces to the topic "t" and returns the error message.
func (c *testClient) wantCode(b rawBatch, code errorCode) string {
	c.t.Helper()
	req := b.to("t")
	return c.wantAnswer(req, c.send(req), code, -1)
}

// storedValues returns the payloads in a topic.
func (f *fixture) storedValues(name edge.TopicName) (values []string) {
	f.t.Helper()
	t, err := f.broker.Open(f.t.Context(), name, false)
	f.succeed(err)
	ledgers := t.Ledgers()
	for p, ok := ledgers.After(edge.Earliest); ok; p, ok = ledgers.After(p) {
		e, err := t.Entry(f.t.Context(), p)
		f.succeed(err)
		f.succeed(wire.Unpack(e.Data, 8<<20, func(m wire.SingleMessage) error {
			values = append(values, string(m.Payload))
			return nil
		}))
	}

	return values
}

func (f *fixture) wantStored(name edge.TopicName, want ...string) {
	f.t.Helper()
	if got := f.storedValues(name); !slices.Equal(got, want) {
		f.t.Fatalf("the topic has %d records, want %d:\ngot  %.10q\nwant %.10q", len(got), len(want), got, want)
	}
}

func (f *fixture) succeed(err error) {
	f.t.Helper()
	if err != nil {
		f.t.Fatal(err)
	}
}

// changePolicies changes the policies of the default namespace.
func (f *fixture) changePolicies(change func(*catalog.Policies)) {
	f.t.Helper()
	f.succeed(f.broker.UpdatePolicies(f.t.Context(), "public/default", func(p *catalog.Policies) error {
		change(p)
		return nil
	}))
}

// holdBacklog gives a topic a subscription that acknowledges nothing.
func (f *fixture) holdBacklog(name edge.TopicName) {
	f.t.Helper()
	t, err := f.broker.Open(f.t.Context(), name, false)
	f.succeed(err)
	f.succeed(t.Subscriptions().Ensure(f.t.Context(), "s"))
}

func noMaintenance(_ *Options, o *broker.Options) { o.MaintenanceInterval = time.Hour }

// setQuota sets and enforces a backlog quota, in a fixture with noMaintenance. It returns once the
// producers have learned the result.
func (f *fixture) setQuota(size int64, policy string) {
	f.t.Helper()
	f.changePolicies(func(p *catalog.Policies) { p.BacklogSize = &catalog.BacklogQuota{Size: size, Policy: policy} })

	for _, t := range f.broker.OpenTopics() {
		t.Maintain(time.Now(), false)
	}

	f.changePolicies(func(p *catalog.Policies) { p.TTL = new(rand.Int64N(1<<20) + 1<<20) }) // waits for a commit
}

func (f *fixture) topicProducers(name edge.TopicName) int {
	f.t.Helper()
	st, err := f.broker.TopicStats(f.t.Context(), name)
	f.succeed(err)
	return len(st.Publishers)
}

// awaitSequence waits until the idempotent producer 1 has queued all records before next.
func (f *fixture) awaitSequence(next int64) {
	f.t.Helper()
	f.eventually("the batches are queued", func() bool {
		p, err := f.server.producers.acquire(f.broker.Memory().NewClient("", func(error) {}),
			producerKey{topic: "t", id: 1})
		f.succeed(err)
		defer f.server.producers.release(p)

		return p.next == next
	})
}

func (f *fixture) awaitPublishMemory() {
	f.t.Helper()
	f.eventually("all publish memory is released", func() bool {
		used, _ := f.broker.Memory().Usage(memory.PoolPublish)
		return used == 0 && f.server.producers.converter.overdraft.Kept() == 0
	})
}

func TestFranzGoProducesWithEachCodec(t *testing.T) {
	t.Parallel()
	f := serve(t)
	name := f.createTopic("t", 2)
	var want [2][]string
	for _, codec := range []kgo.CompressionCodec{
		kgo.NoCompression(), kgo.GzipCompression(), kgo.SnappyCompression(), kgo.Lz4Compression(),
		kgo.ZstdCompression(),
	} {
		var records []*kgo.Record
		offsets := map[*kgo.Record]int64{}
		for i := range 200 {
			value := fmt.Sprint("a value that compresses well ", len(want[i%2]))
			r := &kgo.Record{Topic: "t", Partition: int32(i % 2), Value: []byte(value)}
			records = append(records, r)
			offsets[r] = int64(len(want[i%2]))
			want[i%2] = append(want[i%2], value)
		}

		cl := f.kgo(kgo.ProducerBatchCompression(codec), kgo.RecordPartitioner(kgo.ManualPartitioner()))
		f.succeed(cl.ProduceSync(t.Context(), records...).FirstErr())

		for r, offset := range offsets {
			if r.Offset != offset {
				t.Fatalf("%q got offset %d", r.Value, r.Offset)
			}
		}
	}

	f.wantStored(name.WithPartition(0), want[0]...)
	f.wantStored(name.WithPartition(1), want[1]...)
	if st := f.server.Status(); st.RecordsIn != 1000 || st.BytesIn == 0 {
		t.Errorf("wrong counters: %+v", st)
	}

	f.awaitPublishMemory()
}

// spread returns a request with the batch for each of n partitions.
func (b rawBatch) spread(topic string, n int) *kmsg.ProduceRequest {
	req := b.to(topic)
	req.Topics[0].Partitions = slices.Repeat(req.Topics[0].Partitions, n)
	for i := range n {
		req.Topics[0].Partitions[i].Partition = int32(i)
	}

	return req
}

func TestLargeProduceRequestIsReadOnePartitionAtATime(t *testing.T) {
	t.Parallel()
	const partitions, size = 40, 1 << 20 // more than the memory limit
	f := serve(t)
	name := f.createTopic("t", partitions)
	for i := range partitions {
		f.holdBacklog(name.WithPartition(i))
	}

	value := strings.Repeat("x", size)
	req := sequenced(0, value).spread("t", partitions)
	data := frame(req, 1)

	c := f.dial() // only now, because the server limits the wait for the first request
	c.write(data[:len(data)-size/2])
	f.eventually("all complete batches are stored", func() bool { return f.server.Status().RecordsIn == partitions-1 })
	f.eventually("only the last batch is leased", func() bool { return f.leased(memory.PoolPublish) < 2*size })
	c.write(data[len(data)-size/2:])

	for i, p := range c.receive(req, 1).(*kmsg.ProduceResponse).Topics[0].Partitions {
		if p.Partition != int32(i) || p.ErrorCode != errNone || p.BaseOffset != 0 {
			t.Fatalf("partition %d: got %+v", i, p)
		}

		f.wantStored(name.WithPartition(i), value)
	}

	f.awaitPublishMemory()
}

// Clients take a response without an error for a confirmation of all partitions.
func TestIncompleteProduceRequestIsNotAnswered(t *testing.T) {
	t.Parallel()
	f := serve(t)
	f.createTopic("t", 2)

	for _, version := range []int16{8, 9} {
		req := unsequenced("a").spread("t", 2)
		req.Version = version
		data := frame(req, 1)

		for size := headerSize; size < len(data)-4; size += 3 {
			c := f.dial()
			c.write(append(binary.BigEndian.AppendUint32(nil, uint32(size)), data[4:4+size]...))
			c.expectClosed()
		}
	}

	f.awaitPublishMemory()
}

func TestOversizedBatchIsRefusedAloneAndNotOvertaken(t *testing.T) {
	t.Parallel()
	f := serve(t, func(o *Options, _ *broker.Options) { o.MaxMessageSize = 64 << 10 })
	name := f.createTopic("t", 2)
	c := f.dial()
	req := sequenced(0, "a").spread("t", 2)
	req.Topics[0].Partitions[0].Records = sequenced(0, strings.Repeat("x", 5<<20)).encode()
	got := call[*kmsg.ProduceResponse](c, req).Topics[0].Partitions
	if got[0].ErrorCode != errMessageTooLarge || !strings.Contains(*got[0].ErrorMessage, "batch size") ||
		got[1].ErrorCode != errNone {
		t.Fatalf("got %+v", got)
	}

	c.wantCode(sequenced(1, "behind"), errOutOfOrderSequenceNumber)
	c.wantOffset(sequenced(0, "b"), 0)
	f.wantStored(name.WithPartition(0), "b")
	f.wantStored(name.WithPartition(1), "a")
}

func numberedValues(n int) (values []string) {
	for i := range n {
		values = append(values, fmt.Sprintf("%090d", i))
	}

	return values
}

// A Pulsar consumer cannot receive an entry above the limit.
func TestBatchAboveTheMessageSizeIsStoredAsSeveralEntries(t *testing.T) {
	t.Parallel()
	const limit = 1 << 20
	for how, test := range map[string]struct {
		records int
		flags   int16
		policy  int64
	}{
		"larger only as an entry":  {records: 10_000},
		"larger only uncompressed": {records: 30_000, flags: zstdFlag},
		"larger as it is sent":     {records: 30_000},
		"topic policy":             {records: 5000, policy: 500_000},
	} {
		t.Run(how, func(t *testing.T) {
			f := serve(t, func(o *Options, _ *broker.Options) { o.MaxMessageSize = limit })
			name := f.createTopic("t", 0)
			f.succeed(f.broker.UpdatePolicies(t.Context(), name.String(), func(p *catalog.Policies) error {
				p.MessageSize = &test.policy
				return nil
			}))
			c := f.dial()
			values := numberedValues(test.records)
			b := rawBatch{id: 1, values: values, flags: test.flags}

			for i := range values {
				values[i] += "01234"
			}

			c.wantOffset(b, 0)
			c.wantOffset(b, 0)
			f.restart()
			c = f.dial()
			c.wantCode(b, errDuplicateSequenceNumber)
			c.wantOffset(sequenced(int32(len(values)), "next"), int64(len(values)))
			f.wantStored(name, append(values, "next")...)
			topic, err := f.broker.Open(t.Context(), name, false)
			f.succeed(err)
			err = topic.Index().Read(t.Context(), 0, uint64(len(values)), func(e *edge.Entry) bool {
				if len(e.Data) > limit+1<<10 {
					t.Errorf("an entry has %d bytes", len(e.Data))
				}

				return true
			})
			f.succeed(err)
			f.awaitPublishMemory()
		})
	}
}

func TestRetryCompletesABatchOfWhichACrashLeftTheFirstEntries(t *testing.T) {
	t.Parallel()
	f := serve(t, func(o *Options, _ *broker.Options) { o.MaxMessageSize = 4 << 10 })
	name := f.createTopic("t", 0)
	values := numberedValues(100)
	f.dial().wantOffset(sequenced(0, values[:30]...), 0)
	f.restart()
	c := f.dial()
	c.wantCode(sequenced(0, values...), errDuplicateSequenceNumber) // success without an offset
	c.wantOffset(sequenced(100, "next"), 100)
	f.wantStored(name, append(values, "next")...)
}

func TestQuotaAdmitsAllEntriesOfABatchOrNone(t *testing.T) {
	t.Parallel()
	f := serve(t, noMaintenance, func(o *Options, _ *broker.Options) { o.MaxMessageSize = 4 << 10 })
	name := f.createTopic("t", 0)
	values := numberedValues(1000)
	f.holdBacklog(name)
	f.setQuota(10<<10, catalog.QuotaHold)
	c := f.dial()
	c.wantOffset(unsequenced(values...), 0)
	f.setQuota(10<<10, catalog.QuotaHold)
	c.wantCode(unsequenced(values...), errKafkaStorageError)
	f.wantStored(name, values...)
}

func TestProduceRefusesBadInputAndStoresNothingOfIt(t *testing.T) {
	t.Parallel()
	f := serve(t, func(o *Options, _ *broker.Options) { o.MaxMessageSize = 64 << 10 })
	name := f.createTopic("t", 0)
	c := f.dial()
	records := func(b rawBatch) func(*kmsg.ProduceRequest) {
		return func(r *kmsg.ProduceRequest) { r.Topics[0].Partitions[0].Records = b.encode() }
	}

	for _, test := range []struct {
		change func(*kmsg.ProduceRequest)
		want   errorCode
	}{
		{func(r *kmsg.ProduceRequest) { r.Version = 2 }, errUnsupportedVersion},
		{func(r *kmsg.ProduceRequest) { r.Acks = 2 }, errInvalidRequiredAcks},
		{func(r *kmsg.ProduceRequest) { r.TransactionID = new("x") }, errTransactionalIDAuthorizationFailed},
		{func(r *kmsg.ProduceRequest) { r.Topics[0].Topic = "missing" }, errUnknownTopicOrPartition},
		{func(r *kmsg.ProduceRequest) { r.Topics[0].Topic = "a b" }, errInvalidTopic},
		{func(r *kmsg.ProduceRequest) { r.Topics[0].Partitions[0].Partition = 1 }, errUnknownTopicOrPartition},
		{func(r *kmsg.ProduceRequest) { r.Topics[0].Partitions[0].Records = nil }, errCorruptMessage},
		{func(r *kmsg.ProduceRequest) { r.Topics[0].Partitions[0].Records[67]++ }, errCorruptMessage},
		{records(rawBatch{id: -1, values: []string{"x"}, flags: 1}), errCorruptMessage},
		{records(rawBatch{id: 1, values: []string{"x"}, flags: 0x10}), errTransactionalIDAuthorizationFailed},
		{records(rawBatch{id: 1, values: []string{"x"}, flags: 0x20}), errInvalidRecord},
		{
			records(rawBatch{id: -1, values: []string{"x", strings.Repeat("x", 64<<10)}, flags: zstdFlag}),
			errMessageTooLarge,
		},
	} {
		req := unsequenced("x").to("t")
		test.change(req)
		if message := c.wantAnswer(req, c.send(req), test.want, -1); message == "" && req.Version >= 8 {
			t.Errorf("code %d has no message", test.want)
		}
	}

	for version := range int16(7) {
		req := unsequenced("ok").to("t")
		req.Version = version + 3
		req.Acks = 1
		c.wantAnswer(req, c.send(req), errNone, int64(version))
	}

	f.wantStored(name, slices.Repeat([]string{"ok"}, 7)...)
	if st := f.server.Status(); st.Malformed != 4 || st.Refused < 8 {
		t.Errorf("wrong counters: %+v", st)
	}

	f.awaitPublishMemory()
}

func TestInitProducerIDGivesNewIDsButNoTransactions(t *testing.T) {
	t.Parallel()
	c := serve(t).dial()
	seen := map[int64]bool{}
	for version := range int16(5) {
		resp := call[*kmsg.InitProducerIDResponse](c, &kmsg.InitProducerIDRequest{Version: version})
		if resp.ErrorCode != errNone || resp.ProducerID < 0 || resp.ProducerEpoch != 0 || seen[resp.ProducerID] {
			t.Errorf("version %d: got %+v", version, resp)
		}

		seen[resp.ProducerID] = true
	}

	resp := call[*kmsg.InitProducerIDResponse](c, &kmsg.InitProducerIDRequest{TransactionalID: new("x")})
	if resp.ErrorCode != errTransactionalIDAuthorizationFailed {
		t.Errorf("got %+v for a transactional ID", resp)
	}
}

func TestProduceWithoutAcksHasNoResponseAndCountsItsLosses(t *testing.T) {
	t.Parallel()
	f := serve(t)
	name := f.createTopic("t", 0)
	c := f.dial()
	send := func(topic, value string) {
		req := unsequenced(value).to(topic)
		req.Acks = 0
		c.send(req)
	}
	send("t", "a")
	send("missing", "lost")
	c.wantOffset(unsequenced("b"), 1)
	send("t", "c")
	c.Close()
	f.eventually("the last record is stored", func() bool { return f.server.Status().RecordsIn == 3 })
	f.wantStored(name, "a", "b", "c")
	if st := f.server.Status(); st.DroppedBatches != 1 {
		t.Errorf("wrong counters: %+v", st)
	}
}

func TestBatchesAreQueuedWhileEarlierOnesWaitForTheDisk(t *testing.T) {
	t.Parallel()
	f := serve(t)
	name := f.createTopic("t", 0)
	c := f.dial()
	retry := f.dial()
	c.wantOffset(sequenced(0, "0"), 0)
	f.store.Hold()
	var ids []int32
	for i := range int32(4) {
		ids = append(ids, c.send(sequenced(i+1, fmt.Sprint(i+1)).to("t")))
	}

	f.awaitSequence(5)
	req := sequenced(2, "2").to("t")
	id := retry.send(req)
	f.eventually("the retry is recognized", func() bool { return f.server.Status().Duplicates == 1 })
	retry.SetReadDeadline(time.Now().Add(20 * time.Millisecond))
	if n, _ := retry.Read(make([]byte, 1)); n > 0 {
		t.Fatal("a duplicate was confirmed before its original was synced")
	}

	f.store.Release()

	for i, id := range ids {
		c.wantAnswer(req, id, errNone, int64(i+1))
	}

	retry.wantAnswer(req, id, errNone, 2)
	f.wantStored(name, "0", "1", "2", "3", "4")
}

func TestIdempotentProducerStoresOnlyTheNextBatch(t *testing.T) {
	t.Parallel()
	f := serve(t)
	name := f.createTopic("t", 0)
	c := f.dial()
	c.wantOffset(unsequenced("x"), 0)
	c.wantOffset(sequenced(0, "0", "1"), 1)
	c.wantCode(sequenced(3, "gap"), errOutOfOrderSequenceNumber)
	c.wantCode(sequenced(1, "1", "overlap"), errOutOfOrderSequenceNumber)

	for i := int32(2); i < 7; i++ {
		f.dial().wantOffset(sequenced(0, "0", "1"), 1)
		c.wantOffset(sequenced(i, fmt.Sprint(i)), int64(i+1))
	}

	c.wantCode(sequenced(0, "0", "1"), errDuplicateSequenceNumber)
	c.wantOffset(rawBatch{id: 2, values: []string{"other"}}, 8)
	qualified := sequenced(0, "qualified").to("public/default/t")
	c.wantAnswer(qualified, c.send(qualified), errNone, 9)

	c.wantCode(rawBatch{id: 1, epoch: 1, sequence: 7, values: []string{"gap"}}, errOutOfOrderSequenceNumber)
	c.wantOffset(rawBatch{id: 1, epoch: 1, values: []string{"epoch"}}, 10)
	c.wantCode(sequenced(7, "fenced"), errInvalidProducerEpoch)
	f.wantStored(name, "x", "0", "1", "2", "3", "4", "5", "6", "other", "qualified", "epoch")
}

func TestSequencesSurviveWrapRestartUnloadAndExpiry(t *testing.T) {
	t.Parallel()

	for how, forget := range map[string]func(*fixture, edge.TopicName){
		"restart": func(f *fixture, _ edge.TopicName) { f.restart() },
		"expiry":  func(f *fixture, _ edge.TopicName) { f.server.producers.expire(time.Now().Add(producerTimeout)) },
		"unload":  func(f *fixture, name edge.TopicName) { f.succeed(f.broker.Unload(f.t.Context(), name)) },
	} {
		t.Run(how, func(t *testing.T) {
			f := serve(t)
			name := f.createTopic("t", 0)
			wrapping := sequenced(math.MaxInt32-1, "a", "b", "c")
			f.dial().wantOffset(wrapping, 0)
			forget(f, name)
			c := f.dial()
			c.wantCode(sequenced(2, "gap"), errOutOfOrderSequenceNumber)
			if how == "unload" {
				c.wantOffset(wrapping, 0)
			} else {
				c.wantCode(wrapping, errDuplicateSequenceNumber)
			}

			c.wantOffset(sequenced(1, "d"), 3)
			f.wantStored(name, "a", "b", "c", "d")
		})
	}
}

func TestRefusedFirstBatchIsNotOvertaken(t *testing.T) {
	t.Parallel()
	f := serve(t)
	c := f.dial()
	c.wantCode(sequenced(10, "a"), errUnknownTopicOrPartition)
	name := f.createTopic("t", 0)
	c.wantCode(sequenced(11, "b"), errOutOfOrderSequenceNumber)
	c.wantCode(sequenced(9, "never stored"), errOutOfOrderSequenceNumber)
	c.wantOffset(sequenced(10, "a"), 0)
	c.wantCode(sequenced(9, "never stored"), errOutOfOrderSequenceNumber)

	f.succeed(f.broker.Delete(t.Context(), name, true))
	c.wantCode(sequenced(11, "b"), errUnknownTopicOrPartition)
	f.createTopic("t", 0)
	c.wantCode(sequenced(12, "c"), errOutOfOrderSequenceNumber)
	c.wantOffset(sequenced(11, "b"), 0)
	f.wantStored(name, "b")
}

func TestCorruptFirstBatchIsNotOvertaken(t *testing.T) {
	t.Parallel()
	f := serve(t)
	c := f.dial()
	name := f.createTopic("t", 0)
	req := sequenced(0, "a").to("t")
	req.Topics[0].Partitions[0].Records[67]++
	c.wantAnswer(req, c.send(req), errCorruptMessage, -1)
	c.wantCode(sequenced(1, "b"), errOutOfOrderSequenceNumber)
	c.wantOffset(sequenced(0, "a"), 0)
	c.wantOffset(sequenced(1, "b"), 1)
	f.wantStored(name, "a", "b")
}

func TestRetriesAfterAFailedAppendKeepTheOrder(t *testing.T) {
	t.Parallel()
	f := serve(t)
	name := f.createTopic("t", 0)
	c := f.dial()
	c.wantOffset(sequenced(0, "a"), 0)
	f.store.Hold()
	b := sequenced(1, "b").to("t")
	next := sequenced(2, "c").to("t")
	first := c.send(b)
	second := c.send(next)
	f.awaitSequence(3)
	f.store.Fail(errors.New("I/O error"))
	f.store.Release()
	c.wantAnswer(b, first, errKafkaStorageError, -1)
	c.wantAnswer(next, second, errKafkaStorageError, -1)
	c.wantCode(sequenced(1, "b"), errKafkaStorageError)
	b.Version = 3
	c.wantAnswer(b, c.send(b), errNotLeaderOrFollower, -1)

	f.store.Fail(nil)
	f.changePolicies(func(p *catalog.Policies) { p.TTL = new(int64(0)) }) // waits until the log has recovered
	c.wantCode(sequenced(2, "c"), errKafkaStorageError)
	c.wantOffset(sequenced(1, "b"), 1)
	c.wantOffset(sequenced(2, "c"), 2)
	f.wantStored(name, "a", "b", "c")
	f.awaitPublishMemory()
}

func TestFullQuotaRefusesNewBatchesButConfirmsStoredOnes(t *testing.T) {
	t.Parallel()

	for policy, code := range map[string]errorCode{
		catalog.QuotaHold:  errKafkaStorageError,
		catalog.QuotaFail:  errPolicyViolation,
		catalog.QuotaEvict: errNone,
	} {
		t.Run(policy, func(t *testing.T) {
			f := serve(t, noMaintenance)
			name := f.createTopic("t", 0)
			f.holdBacklog(name)
			c := f.dial()
			c.wantOffset(sequenced(0, "a"), 0)
			f.setQuota(1, policy)
			c.wantOffset(sequenced(0, "a"), 0)
			if code != errNone {
				c.wantCode(sequenced(1, "b"), code)
				f.restart()
				c = f.dial()
				c.wantCode(sequenced(0, "a"), errDuplicateSequenceNumber)
				c.wantCode(sequenced(1, "b"), code)
				if message := c.wantCode(unsequenced("x"), code); !strings.Contains(message, "quota") {
					t.Errorf("got the message %q", message)
				}

				f.setQuota(-1, policy)
			}

			if code != errKafkaStorageError {
				c.wantCode(sequenced(2, "c"), errOutOfOrderSequenceNumber)
			}

			c.wantOffset(sequenced(1, "b"), 1)
			c.wantOffset(sequenced(2, "c"), 2)
		})
	}
}

func TestBatchesInFlightBehindARetriableRefusalAreRetriable(t *testing.T) {
	t.Parallel()
	f := serve(t, noMaintenance)
	name := f.createTopic("t", 0)
	f.holdBacklog(name)
	c := f.dial()
	c.wantOffset(sequenced(0, "a"), 0)
	f.setQuota(1, catalog.QuotaHold)
	c.wantCode(sequenced(1, "b"), errKafkaStorageError)
	f.setQuota(-1, catalog.QuotaHold)

	for sequence := range int32(recentBatches - 1) {
		c.wantCode(sequenced(2+sequence, "behind"), errKafkaStorageError)
	}

	c.wantCode(sequenced(2, "the client has given up on b"), errOutOfOrderSequenceNumber)
	c.wantOffset(sequenced(1, "b"), 1)
	f.wantStored(name, "a", "b")
}

func TestFranzGoStoresEachRecordOnceAndInOrderThroughFaults(t *testing.T) {
	t.Parallel()
	f := serve(t, noMaintenance)
	name := f.createTopic("t", 0)
	f.holdBacklog(name)
	cl := f.kgo(kgo.ProducerBatchMaxBytes(512), kgo.StopProducerOnDataLossDetected(),
		kgo.RetryBackoffFn(func(int) time.Duration { return time.Millisecond }))
	ctx, cancel := context.WithTimeout(t.Context(), testTimeout)
	defer cancel()

	var want []string
	produce := func() {
		for range 300 {
			offset := len(want)
			want = append(want, strconv.Itoa(offset))
			cl.Produce(ctx, &kgo.Record{Topic: "t", Value: []byte(want[offset])}, func(r *kgo.Record, err error) {
				if err != nil {
					t.Errorf("record %d: %v", offset, err)
				}
			})
		}
	}
	untilRefused := func() {
		before := f.server.Status().Refused
		produce()
		f.eventually("a batch is refused", func() bool { return f.server.Status().Refused > before })
	}

	for range 2 {
		produce()
		f.succeed(cl.Flush(ctx))
		produce()
		f.setQuota(1, catalog.QuotaHold)
		untilRefused()
		f.setQuota(-1, catalog.QuotaHold)
		f.succeed(f.broker.Unload(ctx, name))
		f.succeed(cl.Flush(ctx))
		produce()
		f.store.Fail(errors.New("I/O error"))
		untilRefused()
		f.store.Fail(nil)
	}

	f.succeed(cl.Flush(ctx))
	f.wantStored(name, want...)
	f.awaitPublishMemory()
}

func TestTopicPoliciesApplyToKafkaProducers(t *testing.T) {
	t.Parallel()
	f := serve(t)
	name := f.createTopic("t", 0)
	c := f.dial()
	c.wantOffset(sequenced(0, "a"), 0)

	f.succeed(f.broker.UpdatePolicies(t.Context(), name.String(), func(p *catalog.Policies) error {
		p.MessageSize = new(int64(200))
		return nil
	}))
	large := sequenced(1, strings.Repeat("x", 200)).to("t")
	next := sequenced(2, "c").to("t")
	first := c.send(large)
	second := c.send(next)
	c.wantAnswer(large, first, errMessageTooLarge, -1)
	c.wantAnswer(next, second, errOutOfOrderSequenceNumber, -1)

	wantViolation := func(b rawBatch, reason string) {
		t.Helper()
		if message := c.wantCode(b, errPolicyViolation); !strings.Contains(strings.ToLower(message), reason) {
			t.Errorf("got the message %q, want one about %q", message, reason)
		}
	}
	f.changePolicies(func(p *catalog.Policies) { p.EncryptionRequired = new(true) })
	wantViolation(unsequenced("x"), "encrypt")
	f.changePolicies(func(p *catalog.Policies) {
		p.EncryptionRequired = nil
		p.SchemaEnforced = new(true)
	})
	_, err := f.broker.Schemas().Register(t.Context(), name, edge.Schema{Type: 1 /* STRING */}, true)
	f.succeed(err)
	wantViolation(unsequenced("x"), "schema")
	f.changePolicies(func(p *catalog.Policies) { p.SchemaEnforced = nil })
	_, err = f.broker.Terminate(t.Context(), name)
	f.succeed(err)
	wantViolation(unsequenced("x"), "terminated")
	f.wantStored(name, "a")
}

func TestPublishRateDelaysBatchesWithoutLosingThem(t *testing.T) {
	t.Parallel()
	f := serve(t)
	name := f.createTopic("t", 0)
	f.createTopic("other", 0)
	setRate := func(rate *catalog.PublishRate) {
		f.succeed(f.broker.UpdatePolicies(t.Context(), name.String(), func(p *catalog.Policies) error {
			p.PublishRate = rate
			return nil
		}))
	}
	setRate(&catalog.PublishRate{Bytes: 1})
	c := f.dial()
	want := []string{strings.Repeat("0", 1000)} // uses the allowance for 1,000 seconds
	c.wantOffset(sequenced(0, want[0]), 0)
	var ids []int32
	for i := range int32(2) { // more than the memory for throttled messages
		want = append(want, strings.Repeat(fmt.Sprint(i+1), 1<<20))
		ids = append(ids, c.send(sequenced(i+1, want[i+1]).to("t")))
	}

	f.awaitSequence(3)
	want = append(want, "3")
	ids = append(ids, c.send(sequenced(3, "3").to("t")))
	req := unsequenced("x").to("other")
	other := f.dial()
	other.wantAnswer(req, other.send(req), errNone, 0)
	f.awaitSequence(3) // the connection is not being read
	f.wantStored(name, want[0])
	setRate(nil)

	for i, id := range ids {
		c.wantAnswer(req, id, errNone, int64(i+1))
	}

	f.wantStored(name, want...)
	f.awaitPublishMemory()
}

func TestBatchesThatExpandStayWithinTheMemoryLimit(t *testing.T) {
	t.Parallel()
	const size, batches = 200 << 10, 30
	f := serve(t, func(_ *Options, o *broker.Options) { o.Memory = memory.NewLimiter(8 << 20) })
	f.createTopic("t", 0)
	c := f.dial()
	c.wantOffset(unsequenced("x"), 0)
	noise := make([]byte, size/2) // repeats beyond the reach of LZ4
	rand.NewChaCha8([32]byte{}).Read(noise)
	req := rawBatch{id: -1, values: []string{string(noise) + string(noise)}, flags: zstdFlag}.to("t")
	req.Topics[0].Partitions = slices.Repeat(req.Topics[0].Partitions, batches)
	f.store.Hold()
	id := c.send(req)
	_, limit := f.broker.Memory().Usage(memory.PoolPublish)
	f.eventually("the pool is overdrawn", func() bool { return f.leased(memory.PoolPublish) > limit })
	time.Sleep(20 * time.Millisecond) // lets a server without a bound go on
	if got := f.leased(memory.PoolPublish) - limit; got > limit/4+size+1<<10 {
		t.Errorf("a pool of %d bytes is overdrawn by %d", limit, got)
	}

	f.store.Release()

	for i, p := range c.receive(req, id).(*kmsg.ProduceResponse).Topics[0].Partitions {
		if p.ErrorCode != errNone || p.BaseOffset != int64(i+1) {
			t.Fatalf("batch %d: got %+v", i, p)
		}
	}

	f.awaitPublishMemory()
}

func TestProducersAreLimitedAndExpire(t *testing.T) {
	t.Parallel()
	f := serve(t, func(_ *Options, o *broker.Options) { o.Memory = memory.NewLimiter(1 << 20) })
	name := f.createTopic("t", 0)
	table := f.server.producers
	c := f.dial()

	for i := range int64(table.limit() + 10) {
		c.wantOffset(rawBatch{id: i, values: []string{"x"}}, i)
	}

	c.wantCode(rawBatch{id: 0, values: []string{"x"}}, errDuplicateSequenceNumber)
	table.expire(time.Now().Add(-time.Hour))
	if got := f.topicProducers(name); got != table.limit() {
		t.Errorf("the topic has %d producers, want %d", got, table.limit())
	}

	before := f.broker.Memory().Objects().Used()
	table.expire(time.Now().Add(producerTimeout))
	freed := before - f.broker.Memory().Objects().Used()
	if f.topicProducers(name) != 0 || freed < int64(table.limit())*producerBytes {
		t.Errorf("%d producers remain, and %d bytes were freed", f.topicProducers(name), freed)
	}
}

func TestIdempotentClientWithoutMemoryMustReconnect(t *testing.T) {
	t.Parallel()
	f := serve(t)
	f.createTopic("t", 0)
	c := f.dial()
	c.wantOffset(unsequenced("x"), 0)
	full := f.broker.Memory().Objects().NewCharge()
	full.Set(f.broker.Memory().Objects().Limit())
	c.wantCode(sequenced(0, "a"), errKafkaStorageError)
	c.expectClosed()
	full.Release()
	f.dial().wantOffset(sequenced(0, "a"), 1)
}

// fixedRole authenticates every client as one role.
type fixedRole string

func (r fixedRole) Authenticate(context.Context, edge.Credentials) (edge.Identity, error) {
	return edge.Identity{Role: string(r)}, nil
}

func (fixedRole) Validator() edge.Validator {
	return func(edge.Identity) bool { return true }
}

func TestProduceNeedsThePermissionForEveryBatch(t *testing.T) {
	t.Parallel()
	f := serve(t, func(o *Options, b *broker.Options) {
		o.Authenticator = fixedRole("pump")
		b.Authorize = true
	})
	name := f.createTopic("t", 0)
	grant := func(action catalog.Action) {
		f.changePolicies(func(p *catalog.Policies) { p.Permissions = &catalog.Permissions{"pump": {action}} })
	}
	c := f.dial()
	c.wantCode(unsequenced("x"), errTopicAuthorizationFailed)
	grant(catalog.Produce)
	c.wantOffset(sequenced(0, "a"), 0)
	grant(catalog.Consume)
	c.wantCode(sequenced(0, "a"), errTopicAuthorizationFailed)
	c.wantCode(sequenced(1, "b"), errTopicAuthorizationFailed)
	f.wantStored(name, "a")
}

func TestProducerIDBelongsToItsRole(t *testing.T) {
	t.Parallel()
	f := serve(t, secured(nil))
	name := f.createTopic("t", 0)
	f.permit(name.String(), catalog.Permissions{"alice": {catalog.Produce}})
	f.loginAs("admin").wantOffset(sequenced(0, "a"), 0)
	f.restart()
	f.loginAs("alice").wantOffset(sequenced(1, "forged"), 1)
	f.loginAs("admin").wantOffset(sequenced(1, "b"), 2)
	f.restart()
	f.loginAs("admin").wantCode(sequenced(1, "b"), errDuplicateSequenceNumber)
	f.wantStored(name, "a", "forged", "b")
}

func TestFullDiskIsAnsweredAsConfigured(t *testing.T) {
	t.Parallel()

	for policy, code := range map[broker.FullPolicy]errorCode{
		broker.FullHold: errKafkaStorageError,
		broker.FullFail: errPolicyViolation,
	} {
		t.Run(fmt.Sprint(code), func(t *testing.T) {
			f := serve(t, func(_ *Options, o *broker.Options) { o.WhenFull = policy })
			f.createTopic("t", 0)
			c := f.dial()
			c.wantOffset(sequenced(0, "a"), 0)
			f.store.Fail(edge.ErrStoreFull)
			f.eventually("a retry gets the code of the policy", func() bool {
				return call[*kmsg.ProduceResponse](c, sequenced(1, "b").to("t")).Topics[0].Partitions[0].ErrorCode ==
					code
			})
			f.store.Fail(nil)
		})
	}
}
