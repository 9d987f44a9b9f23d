package kafka

import (
	"bytes"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"wayside/edge"
	"wayside/edge/broker"
	"wayside/edge/catalog"
	"wayside/edge/inproc"
	"wayside/edge/memory"
	"wayside/edge/topic"
	"wayside/edge/txn"
	"wayside/wire"
	"wayside/wire/pulsarpb"
)

// source publishes entries in Pulsar's format, as the other front ends do.
type source struct {
	f        *fixture
	topic    *topic.Topic
	producer *inproc.Producer
}

// source creates a topic or opens a partition.
func (f *fixture) source(name string) *source {
	f.t.Helper()
	parsed, _ := edge.ParseTopicName(name)
	t, err := f.broker.Open(f.t.Context(), parsed, true)
	if err != nil {
		f.t.Fatal(err)
	}

	p, err := inproc.NewProducer(f.t.Context(), f.broker, t, edge.ProducerOptions{},
		inproc.Peer{Role: edge.SystemPrincipal})
	if err != nil {
		f.t.Fatal(err)
	}

	return &source{f, t, p}
}

// batch publishes one entry with the given values. change may be nil.
func (s *source) batch(change func(*edge.EntryMetadata), values ...string) edge.Position {
	s.f.t.Helper()
	var payload []byte
	for _, v := range values {
		payload, _ = wire.AppendSingle(payload, &pulsarpb.SingleMessageMetadata{}, []byte(v))
	}

	return s.entry(&pulsarpb.MessageMetadata{NumMessagesInBatch: new(int32(len(values)))}, payload, change)
}

func (s *source) chunk(size int) {
	s.f.t.Helper()
	s.entry(&pulsarpb.MessageMetadata{
		Uuid:              new("u"),
		ChunkId:           new(int32(0)),
		NumChunksFromMsg:  new(int32(2)),
		TotalChunkMsgSize: new(int32(2 * size)),
	}, make([]byte, size), nil)
}

func (s *source) entry(meta *pulsarpb.MessageMetadata, payload []byte, change func(*edge.EntryMetadata)) edge.Position {
	s.f.t.Helper()
	meta.ProducerName = new("p")
	meta.SequenceId = new(uint64(0))
	meta.PublishTime = new(uint64(1000))
	data, _ := wire.Build(meta, payload)
	m, err := s.producer.NewMessage(data)
	if err != nil {
		s.f.t.Fatal(err)
	}

	if change != nil {
		change(&m.Meta)
	}

	receipt, err := s.producer.Publish(s.f.t.Context(), m)
	if err != nil {
		s.f.t.Fatal(err)
	}

	return receipt.Position
}

// fill publishes n entries of one value each, and returns the values.
func (s *source) fill(n, size int) (values []string) {
	s.f.t.Helper()

	for i := range n {
		values = append(values, fmt.Sprintf("%04d", i)+strings.Repeat(string(rune('a'+i%26)), size-4))
		s.batch(nil, values[i])
	}

	return values
}

// fetchFrom returns a request for 50 MiB, with one offset for each partition. It does not wait.
func fetchFrom(topic string, offsets ...int64) *kmsg.FetchRequest {
	req := kmsg.NewPtrFetchRequest()
	req.Version = 12
	req.MaxBytes = 50 << 20
	req.Topics = []kmsg.FetchRequestTopic{{Topic: topic}}
	for i, offset := range offsets {
		p := kmsg.NewFetchRequestTopicPartition()
		p.Partition = int32(i)
		p.FetchOffset = offset
		p.PartitionMaxBytes = 50 << 20
		req.Topics[0].Partitions = append(req.Topics[0].Partitions, p)
	}

	return req
}

func waitingFor(minBytes int32, req *kmsg.FetchRequest) *kmsg.FetchRequest {
	req.MinBytes = minBytes
	req.MaxWaitMillis = int32(2 * testTimeout.Milliseconds())
	return req
}

// fetched is one partition of a response as a consumer sees it.
type fetched struct {
	kmsg.FetchResponseTopicPartition
	values []string
	next   int64 // the offset of the next request
}

func decodeFetched(t testing.TB, req *kmsg.FetchRequest, resp kmsg.Response) (all []fetched) {
	t.Helper()

	for i, topic := range resp.(*kmsg.FetchResponse).Topics {
		for j, p := range topic.Partitions {
			if p.RecordBatches == nil {
				t.Fatal("records are null")
			}

			opts := kgo.ProcessFetchPartitionOpts{Offset: req.Topics[i].Partitions[j].FetchOffset}
			records, next := kgo.ProcessFetchPartition(opts, &p, kgo.DefaultDecompressor(), nil)
			if records.Err != nil && p.ErrorCode == errNone {
				t.Fatal(records.Err)
			}

			one := fetched{FetchResponseTopicPartition: p, next: next}
			for _, r := range records.Records {
				one.values = append(one.values, string(r.Value))
			}

			all = append(all, one)
		}
	}

	return all
}

func (c *testClient) fetchAll(req *kmsg.FetchRequest) []fetched {
	c.t.Helper()
	return decodeFetched(c.t, req, c.receive(req, c.send(req)))
}

func (p fetched) expect(t testing.TB, next int64, values ...string) {
	t.Helper()
	if p.ErrorCode != errNone || p.next != next || !slices.Equal(p.values, values) {
		t.Fatalf("got error %d, next offset %d and %d values %.8q, want offset %d and %d values %.8q",
			p.ErrorCode, p.next, len(p.values), p.values, next, len(values), values)
	}
}

// startFetch sends req, and returns a function that reads the response once the fetch watches the
// topic of s. It closes the producer of s, and reopens it.
func (s *source) startFetch(req *kmsg.FetchRequest) (result func() []fetched) {
	s.f.t.Helper()
	s.producer.Close()
	idle := func() bool { _, idle := s.topic.IdleSince(); return idle }
	s.f.eventually("the topic is idle", idle)
	c := s.f.dial()
	id := c.send(req)
	s.f.eventually("the fetch waits", func() bool { return !idle() })
	*s = *s.f.source(s.topic.Name().String())

	return func() []fetched { return decodeFetched(s.f.t, req, c.receive(req, id)) }
}

func TestFetchEncodesEveryVersionAsKmsgDoes(t *testing.T) {
	t.Parallel()
	f := serve(t)
	f.createTopic("t", 2)
	s := f.source("t-partition-1")
	s.batch(nil, "a", "b", "c")
	s.batch(nil, "d")
	c := f.dial()
	for version := int16(4); version <= 12; version++ {
		req := fetchFrom("t", 0, 1)
		req.Version = version
		req.IsolationLevel = int8(version % 2)
		req.Topics = append(req.Topics, fetchFrom("missing", 0).Topics...)
		c.send(req)
		data, err := c.readFrame()
		resp := req.ResponseKind()
		if data = data[4:]; resp.IsFlexible() {
			data = data[1:]
		}

		if err != nil || resp.ReadFrom(data) != nil || !bytes.Equal(resp.AppendTo(nil), data) {
			t.Fatalf("version %d: got %x, %v, which kmsg encodes as %x", version, data, err, resp.AppendTo(nil))
		}

		got := decodeFetched(t, req, resp)
		got[0].expect(t, 0)
		got[1].expect(t, 4, "b", "c", "d") // the offset is inside the first batch
		p := got[1]
		if p.HighWatermark != 4 || p.LastStableOffset != 4 || (version >= 5 && p.LogStartOffset != 0) ||
			p.PreferredReadReplica != -1 {
			t.Errorf("version %d: got %+v", version, p)
		}

		if got[2].ErrorCode != errUnknownTopicOrPartition {
			t.Errorf("version %d: a missing topic has error %d", version, got[2].ErrorCode)
		}
	}

	if got, topic := f.server.Status().RecordsOut, s.topic.Stats().MsgOut; got != 27 || topic != 27 {
		t.Errorf("the server counted %d records and the topic %d, want 27", got, topic)
	}
}

func TestFetchWaitsForMinBytesWithoutBuffers(t *testing.T) {
	t.Parallel()
	f := serve(t)
	f.createTopic("t", 2)
	first := f.source("t-partition-0")
	second := f.source("t-partition-1")
	first.batch(nil, "small")
	result := second.startFetch(waitingFor(2000, fetchFrom("t", 0, 0)))
	f.eventually("the waiting fetch holds no lease", func() bool {
		read, _ := f.broker.Memory().Usage(memory.PoolRead)
		publish, _ := f.broker.Memory().Usage(memory.PoolPublish)
		return read+publish == 0
	})
	values := second.fill(1, 2000)
	got := result()
	got[0].expect(t, 1, "small")
	got[1].expect(t, 1, values...)
}

func TestFetchReturnsWhatThereIsAfterMaxWait(t *testing.T) {
	t.Parallel()
	f := serve(t)
	f.source("t").batch(nil, "a")
	req := fetchFrom("t", 0)
	start := time.Now()
	req.MinBytes = 1000
	req.MaxWaitMillis = 50
	f.dial().fetchAll(req)[0].expect(t, 1, "a")
	if waited := time.Since(start); waited < 50*time.Millisecond {
		t.Errorf("the response came after %v", waited)
	}
}

func TestFetchRespectsItsLimitsExceptForTheFirstBatch(t *testing.T) {
	t.Parallel()
	f := serve(t)
	s := f.source("t")
	c := f.dial()
	values := append(s.fill(15, 100_000), s.fill(1, 2<<20)...)
	c.fetchAll(fetchFrom("t", 0))[0].expect(t, 10, values[:10]...)
	c.fetchAll(fetchFrom("t", 10))[0].expect(t, 15, values[10:15]...)
	c.fetchAll(fetchFrom("t", 15))[0].expect(t, 16, values[15])

	for limit, want := range map[int32]int64{-1: 1, 0: 1, 150_000: 1, 250_000: 2} {
		total := fetchFrom("t", 0)
		partition := fetchFrom("t", 0)
		total.MaxBytes = limit
		partition.Topics[0].Partitions[0].PartitionMaxBytes = limit
		c.fetchAll(total)[0].expect(t, want, values[:want]...)
		c.fetchAll(partition)[0].expect(t, want, values[:want]...)
	}
}

func TestFetchRotatesPartitionsWhateverTheirOrder(t *testing.T) {
	t.Parallel()
	f := serve(t)
	f.createTopic("t", 3)

	for i := range 3 {
		f.source(fmt.Sprint("t-partition-", i)).batch(nil, fmt.Sprint(i))
	}

	for _, shift := range []int{0, 1, 2} { // the Java client moves the served partition to the end
		c := f.dial()
		req := fetchFrom("t", 0, 0, 0)
		req.MaxBytes = 1
		var served []string
		for range 4 {
			for _, p := range c.fetchAll(req) {
				served = append(served, p.values...)
			}

			partitions := req.Topics[0].Partitions
			req.Topics[0].Partitions = slices.Concat(partitions[shift:], partitions[:shift])
		}

		if !slices.Equal(served, []string{"0", "1", "2", "0"}) {
			t.Errorf("requests rotated by %d: partitions %v were served", shift, served)
		}
	}
}

func TestFetchSkipsAndCountsUnreadableEntries(t *testing.T) {
	t.Parallel()
	f := serve(t)
	s := f.source("t")
	c := f.dial()
	s.batch(nil, "a")
	s.chunk(10)
	s.batch(nil, "b")
	f.store.Damage(s.topic.Name(), s.batch(nil, "lost", "lost"))
	s.chunk(10)
	c.fetchAll(fetchFrom("t", 0))[0].expect(t, 3, "a", "b")
	c.fetchAll(fetchFrom("t", 3))[0].expect(t, 6)
	if got := f.server.Status().SkippedEntries; got != 2 || len(f.log.matching("skipped entries")) != 1 {
		t.Errorf("%d entries were counted as skipped, want the 2 that are not lost, and one log line", got)
	}

	c.fetchAll(fetchFrom("t", 4))[0].expect(t, 6)

	for range 3 { // one fetch does not read an unlimited amount to find a record
		s.chunk(600 << 10)
	}

	s.batch(nil, "c")
	c.fetchAll(fetchFrom("t", 6))[0].expect(t, 8)
	c.fetchAll(fetchFrom("t", 8))[0].expect(t, 10, "c")
}

func TestSkippedMessageCountsOnceForAllChunksAndConsumers(t *testing.T) {
	t.Parallel()
	f := serve(t)
	s := f.source("t")

	for range 2 {
		for id := range int32(3) {
			s.entry(&pulsarpb.MessageMetadata{
				Uuid:              new("u"),
				ChunkId:           &id,
				NumChunksFromMsg:  new(int32(3)),
				TotalChunkMsgSize: new(int32(3)),
			}, []byte("c"), nil)
		}

		s.batch(nil, "a")
	}

	for range 2 {
		f.dial().fetchAll(fetchFrom("t", 0))[0].expect(t, 8, "a", "a")
	}

	if got := f.server.Status().SkippedEntries; got != 2 {
		t.Errorf("%d messages were counted as skipped, want 2", got)
	}
}

// These clients ignore the end of a batch, and advance by one offset if all records are below theirs.
func TestClientThatCountsOnlyRecordsPassesAGap(t *testing.T) {
	t.Parallel()
	f := serve(t)
	s := f.source("t")
	c := f.dial()

	for range 2 { // at the start and at the end
		for range 4 {
			s.chunk(600 << 10)
		}

		s.batch(nil, "a")
	}

	s.chunk(10)
	s.chunk(10)
	var got []int64
	for offset := int64(0); offset < 12; {
		data := c.fetchAll(fetchFrom("t", offset))[0].RecordBatches
		from := offset
		for len(data) > 0 {
			var b kmsg.RecordBatch
			if err := b.ReadFrom(data); err != nil || b.NumRecords == 0 {
				t.Fatalf("offset %d: got a batch of %d records and error %v", from, b.NumRecords, err)
			}

			if data = data[12+b.Length:]; b.FirstOffset >= from {
				got = append(got, b.FirstOffset)
				offset = b.FirstOffset + 1
			}
		}

		offset = max(offset, from+1)
	}

	if skipped := f.server.Status().SkippedEntries; !slices.Equal(got, []int64{4, 9}) || skipped != 10 {
		t.Errorf("got the offsets %v and %d skipped entries, want 4 and 9, and 10", got, skipped)
	}
}

func TestFetchNeverReturnsOpenOrAbortedTransactions(t *testing.T) {
	t.Parallel()
	f := serve(t)
	s := f.source("t")
	c := f.dial()
	txns := f.broker.Coordinator()
	var id edge.TxnID
	done := make(chan error, 1)
	await := func() {
		t.Helper()
		if err := <-done; err != nil {
			t.Fatal(err)
		}
	}
	txns.Begin(nil, time.Hour, func(begun edge.TxnID, err error) { id = begun; done <- err })
	await()
	txns.Join(id, []txn.Member{{Topic: s.topic.Name().String()}}, func(err error) { done <- err })
	await()
	s.batch(nil, "a", "b")
	s.batch(func(m *edge.EntryMetadata) {
		m.Txn = id
		m.InTxn = true
	}, "aborted")
	s.batch(nil, "c")

	for _, level := range []int8{0, 1} {
		req := fetchFrom("t", 0)
		req.IsolationLevel = level
		got := c.fetchAll(req)[0]
		if got.expect(t, 2, "a", "b"); got.HighWatermark != 2 || c.offsetAt("t", latestTimestamp).Offset != 2 {
			t.Errorf("isolation level %d: the high watermark is %d, want 2", level, got.HighWatermark)
		}
	}

	c.fetchAll(fetchFrom("t", 4))[0].expect(t, 4) // stored, so it is in range
	result := s.startFetch(waitingFor(1, fetchFrom("t", 2)))
	txns.End(id, false, func(err error) { done <- err })
	await()
	result()[0].expect(t, 4, "c")
	c.fetchAll(fetchFrom("t", 4))[0].expect(t, 5) // past the marker
	if got := f.server.Status().SkippedEntries; got != 0 {
		t.Errorf("%d entries were counted as skipped", got)
	}
}

func TestFetchOutsideTheStoredRangeFailsAtOnce(t *testing.T) {
	t.Parallel()
	f := serve(t)
	s := f.source("t")
	c := f.dial()
	s.batch(nil, "a", "b")
	if err := s.topic.Retention().TrimNow(t.Context(), false); err != nil {
		t.Fatal(err)
	}

	s.batch(nil, "c")

	for _, offset := range []int64{-1, 0, 1, 4, 1 << 62} {
		if got := c.fetchAll(waitingFor(1, fetchFrom("t", offset)))[0]; got.ErrorCode != errOffsetOutOfRange {
			t.Errorf("offset %d: error %d, want OFFSET_OUT_OF_RANGE", offset, got.ErrorCode)
		}
	}

	got := c.fetchAll(fetchFrom("t", 2))[0]
	if got.expect(t, 3, "c"); got.LogStartOffset != 2 || c.offsetAt("t", earliestTimestamp).Offset != 2 {
		t.Errorf("the log start offset is %d, want 2", got.LogStartOffset)
	}
}

func TestWaitingFetchSurvivesAnUnloadAndEndsAtADeletion(t *testing.T) {
	t.Parallel()
	f := serve(t)
	name := f.createTopic("t", 1)
	s := f.source("t-partition-0")
	result := s.startFetch(waitingFor(1, fetchFrom("t", 0)))
	if err := f.broker.Unload(t.Context(), s.topic.Name()); err != nil {
		t.Fatal(err)
	}

	s = f.source("t-partition-0")
	s.batch(nil, "a")
	result()[0].expect(t, 1, "a")

	result = s.startFetch(waitingFor(1, fetchFrom("t", 1)))
	s.producer.Close()
	if err := f.broker.DeletePartitions(t.Context(), name, false); err != nil {
		t.Fatal(err)
	}

	if got := result()[0]; got.ErrorCode != errUnknownTopicOrPartition || f.broker.Exists(s.topic.Name()) {
		t.Errorf("error %d, want UNKNOWN_TOPIC_OR_PARTITION and no new topic", got.ErrorCode)
	}
}

func TestFetchNeedsTheConsumePermission(t *testing.T) {
	t.Parallel()
	f := serve(t, func(_ *Options, o *broker.Options) { o.Authorize = true })
	grant := func(action catalog.Action) {
		err := f.broker.UpdatePolicies(t.Context(), "public/default", func(p *catalog.Policies) error {
			p.Permissions = &catalog.Permissions{"": {action}}
			return nil
		})
		if err != nil {
			t.Fatal(err)
		}
	}
	s := f.source("t")
	c := f.dial()
	s.batch(nil, "a")
	grant(catalog.Consume)
	c.fetchAll(fetchFrom("t", 0))[0].expect(t, 1, "a")
	result := s.startFetch(waitingFor(1, fetchFrom("t", 1)))
	grant(catalog.Produce)
	s.batch(nil, "secret")

	for _, got := range append(result(), c.fetchAll(fetchFrom("t", 0))...) {
		if got.ErrorCode != errTopicAuthorizationFailed || len(got.RecordBatches) > 0 {
			t.Errorf("got %+v, want TOPIC_AUTHORIZATION_FAILED", got)
		}
	}

	if got := c.offsetAt("t", latestTimestamp); got.ErrorCode != errTopicAuthorizationFailed {
		t.Errorf("ListOffsets: got %+v, want TOPIC_AUTHORIZATION_FAILED", got)
	}
}

func TestIncrementalFetchIsRefused(t *testing.T) {
	t.Parallel()
	req := fetchFrom("t", 0)
	req.SessionID = 7
	req.SessionEpoch = 1
	if resp := call[*kmsg.FetchResponse](serve(t).dial(), req); resp.ErrorCode != errFetchSessionIDNotFound {
		t.Errorf("got %+v, want FETCH_SESSION_ID_NOT_FOUND", resp)
	}
}

func (c *testClient) offsetAt(topic string, timestamp int64) kmsg.ListOffsetsResponseTopicPartition {
	c.t.Helper()
	req := &kmsg.ListOffsetsRequest{Version: 6, Topics: []kmsg.ListOffsetsRequestTopic{
		{Topic: topic, Partitions: []kmsg.ListOffsetsRequestTopicPartition{{Timestamp: timestamp}}},
	}}

	return call[*kmsg.ListOffsetsResponse](c, req).Topics[0].Partitions[0]
}

func TestListOffsetsFindsRecordsByTimestamp(t *testing.T) {
	t.Parallel()
	f := serve(t)
	f.createTopic("t", 0)
	c := f.dial()
	got := c.offsetAt("t", 0)
	if got.Offset != -1 || got.ErrorCode != errNone || c.offsetAt("t", latestTimestamp).Offset != 0 {
		t.Errorf("empty topic: got %+v", got)
	}

	cl := f.kgo(kgo.DefaultProduceTopic("t"), kgo.ManualFlushing())
	for _, batch := range [][]int64{{100, 300, 200}, {150}, {400, 500}} {
		for _, ms := range batch {
			cl.Produce(t.Context(), &kgo.Record{Timestamp: time.UnixMilli(ms), Value: make([]byte, 500)}, nil)
		}

		if err := cl.Flush(t.Context()); err != nil {
			t.Fatal(err)
		}
	}

	for target, want := range map[int64][2]int64{
		earliestTimestamp: {0, -1}, latestTimestamp: {6, -1},
		0: {0, 100}, 100: {0, 100}, 150: {1, 300}, 301: {4, 400}, 401: {5, 500}, 501: {-1, -1},
	} {
		got := c.offsetAt("t", target)
		if got.ErrorCode != errNone || [2]int64{got.Offset, got.Timestamp} != want || got.LeaderEpoch != -1 {
			t.Errorf("timestamp %d: got %+v, want offset and timestamp %v", target, got, want)
		}
	}

	if got := c.offsetAt("missing", latestTimestamp); got.ErrorCode != errUnknownTopicOrPartition {
		t.Errorf("missing topic: got %+v", got)
	}
}
