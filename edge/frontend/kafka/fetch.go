package kafka

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"wayside/edge"
	"wayside/edge/broker"
	"wayside/edge/frontend/kafka/api"
	"wayside/edge/memory"
	"wayside/edge/topic"
)

// Fetch, versions 4 to 12, returns the records of partitions from given offsets on. An offset is a
// message index, and each entry becomes one uncompressed batch. The batch that holds the requested
// offset may start before it, as in Kafka; clients drop the earlier records.
//
// Deviations from Kafka:
//   - A response has at most maxFetchBytes of records, except that its first batch is always whole.
//   - The partition that is read first rotates, whatever the order in the request.
//   - Both isolation levels stop at an open Pulsar transaction and never see aborted messages. The
//     high watermark is therefore the last stable offset.
//   - min_bytes is compared with an estimate of the stored size, and the wait ends after maxFetchWait.
//   - There are no fetch sessions, leader epochs or replicas.

const (
	// maxFetchBytes limits the records of a response. The limit falls to minFetchBytes as more
	// fetches wait for their turn, which keeps that wait short.
	maxFetchBytes = 1 << 20
	minFetchBytes = 64 << 10

	maxFetchWait = 30 * time.Second

	// minFetchVersion is the first version with record batches. Earlier ones get UNSUPPORTED_VERSION.
	minFetchVersion = 4
)

// fetch is a Fetch request from its arrival until its response is written. The request's charge
// covers its partitions.
type fetch struct {
	client             *client
	version            int16
	code               errorCode // the error of the whole request
	minBytes, maxBytes int
	maxWait            time.Duration
	partitions         []fetchPartition // keeps the order of the request

	available int64         // estimated stored bytes, as of the last poll
	wake      chan struct{} // watches the topics of all partitions
	charge    memory.Charge // covers the segments and the write buffer
	records   recordCache
}

// partitionID is a partition as clients name it.
type partitionID struct {
	topic     string
	partition int32
}

func (a partitionID) compare(b partitionID) int {
	return cmp.Or(strings.Compare(a.topic, b.topic), cmp.Compare(a.partition, b.partition))
}

// fetchPartition is the state of one requested partition.
type fetchPartition struct {
	partitionID
	offset   int64
	maxBytes int

	code   errorCode
	index  *topic.Index // watched unless it is nil
	bounds topic.IndexBounds
	converted
}

// serveFetch handles Fetch, and writes the frame of the response to w.
func serveFetch(ctx context.Context, c *client, w io.Writer, req *kmsg.FetchRequest, correlationID int32) error {
	f := newFetch(c, req)
	defer f.close()

	if err := f.wait(ctx); err != nil {
		return err
	}

	if err := f.read(ctx); err != nil {
		return err
	}

	return f.write(ctx, w, correlationID)
}

func newFetch(c *client, req *kmsg.FetchRequest) *fetch {
	f := &fetch{
		client: c, version: req.Version, minBytes: int(req.MinBytes), maxBytes: int(req.MaxBytes),
		maxWait: min(time.Duration(req.MaxWaitMillis)*time.Millisecond, maxFetchWait),
		wake:    make(chan struct{}, 1), charge: c.holder.NewCharge(), records: recordCache{fetcher: c.srv.fetcher},
	}
	if req.Version >= 7 && req.SessionEpoch > 0 { // an incremental fetch
		f.code = errFetchSessionIDNotFound
		return f
	}

	for _, t := range req.Topics {
		f.partitions = slices.Grow(f.partitions, len(t.Partitions))
		for _, p := range t.Partitions {
			f.partitions = append(f.partitions, fetchPartition{
				partitionID: partitionID{t.Topic, p.Partition},
				offset:      p.FetchOffset,
				maxBytes:    int(p.PartitionMaxBytes),
			})
		}
	}

	return f
}

func (f *fetch) close() {
	f.records.release()

	for i := range f.partitions {
		if x := f.partitions[i].index; x != nil {
			x.Unwatch(f.wake)
		}
	}

	f.charge.Release()
}

// wait returns when the partitions have minBytes, when one has an error, or after maxWait.
func (f *fetch) wait(ctx context.Context) error {
	timeout := time.NewTimer(f.maxWait)
	defer timeout.Stop()

	for !f.poll(ctx) {
		select {
		case <-f.wake:
		case <-timeout.C:
			return nil
		case <-ctx.Done():
			return context.Cause(ctx)
		}
	}

	return nil
}

// poll updates all partitions and reports whether the response is due.
func (f *fetch) poll(ctx context.Context) bool {
	due := len(f.partitions) == 0
	f.available = 0
	for i := range f.partitions {
		p := &f.partitions[i]
		f.update(ctx, p)
		due = due || p.code != errNone
		if p.hasRecords() {
			f.available += max(min(p.index.EstimateBytes(uint64(p.offset), p.bounds.Readable), int64(p.maxBytes)), 1)
		}
	}

	return due || f.available >= int64(min(f.minBytes, maxFetchBytes))
}

// update sets the bounds or the error code of p. It opens the topic, again if that was unloaded.
func (f *fetch) update(ctx context.Context, p *fetchPartition) {
	if f.version < minFetchVersion {
		f.client.refuse("consume", p.topic,
			fmt.Errorf("%w: Fetch version %d is not supported; configure the client for Kafka 0.11 or later",
				edge.ErrBadRequest, f.version))
		p.code = errUnsupportedVersion

		return
	}

	for {
		if p.index == nil {
			var t *topic.Topic
			t, p.code = f.client.watch(ctx, p.partitionID, f.wake)
			if t == nil {
				return
			}

			p.index = t.Index()
		}

		var err error
		switch p.bounds, err = p.index.Bounds(ctx); {
		case errors.Is(err, edge.ErrUnloaded):
			p.index.Unwatch(f.wake)
			p.index = nil
			continue
		case err != nil:
			p.code = f.client.readFailed(p.topic, err)
		case p.offset < int64(p.bounds.First) || p.offset > int64(p.bounds.Stored):
			p.code = errOffsetOutOfRange
		}

		return
	}
}

func (p *fetchPartition) hasRecords() bool {
	return p.code == errNone && p.offset < int64(p.bounds.Readable)
}

// watch opens a partition that the client may consume and watches its index, which the caller must
// undo. It returns nil after an error.
func (c *client) watch(
	ctx context.Context, id partitionID, wake chan<- struct{},
) (watched *topic.Topic, code errorCode) {
	name, code := c.resolve(id.topic, id.partition)
	if code != errNone {
		return nil, code
	}

	err := c.srv.broker.WithTopic(ctx, name, broker.MustExist, func(t *topic.Topic) error {
		watched = t
		return t.Index().Watch(wake, memory.OwnerFrom(ctx))
	})
	if err != nil {
		return nil, c.readFailed(id.topic, err)
	}

	return watched, errNone
}

// readFailed returns the code for a failure to open or read a topic.
func (c *client) readFailed(topic string, err error) errorCode {
	switch {
	case errors.Is(err, edge.ErrMessageNotFound): // trimmed since the bounds were checked
		return errOffsetOutOfRange
	case errors.Is(err, edge.ErrUnloaded), errors.Is(err, context.Canceled):
		return errNotLeaderOrFollower
	}

	if code := c.refuse("consume", topic, err); code != errPolicyViolation {
		return code
	}

	return errKafkaStorageError // consumers retry after it, but stop at POLICY_VIOLATION
}

// read converts the records of the response, if there are any.
//
// A response that fits into the write buffer holds no records while its client is slow, so it need not
// wait for room. Consumers that keep up therefore do not queue behind those that read a backlog.
func (f *fetch) read(ctx context.Context) error {
	order := f.readOrder()
	fetcher := f.client.srv.fetcher
	if len(order) == 0 {
		return nil
	}

	if f.available <= fetchBufferBytes/2 && f.readSmall(ctx, order) {
		return nil
	}

	if err := fetcher.overdraft.Begin(ctx); err != nil {
		return err
	}

	defer fetcher.overdraft.End()

	n, _ := f.convert(ctx, order, fetcher.responseLimit(), true)
	f.keep(order[:n])

	return nil
}

// readSmall keeps the records if all of them fit into the write buffer, and reports whether they did.
func (f *fetch) readSmall(ctx context.Context, order []*fetchPartition) bool {
	overdraft := f.client.srv.fetcher.overdraft
	if overdraft.BeginScratch(ctx) != nil {
		return false
	}

	defer overdraft.End()

	if _, complete := f.convert(ctx, order, fetchBufferBytes, false); complete {
		f.keep(order)
		return true
	}

	for _, p := range order {
		p.converted = converted{}
		p.code = errNone
	}

	return false
}

// convert converts the records of the first n partitions into at most limit bytes, and reports whether
// that was all of them. If whole is set, the first batch may exceed the limits.
func (f *fetch) convert(ctx context.Context, order []*fetchPartition, limit int, whole bool) (n int, complete bool) {
	room := min(f.maxBytes, limit)
	complete = true
	for i, p := range order {
		var err error
		p.converted, err = f.client.srv.fetcher.convert(ctx, p.index, uint64(p.offset), p.bounds.Readable,
			min(room, p.maxBytes), whole)
		if err != nil {
			p.code = f.client.readFailed(p.topic, err)
			continue
		}

		full := p.stopped && (room <= p.maxBytes || p.bytes == 0)
		room = room - p.bytes
		whole = false
		complete = complete && !p.stopped
		if full || room <= 0 {
			return i + 1, false
		}
	}

	return len(order), complete
}

// keep charges and counts the records that convert has put into the partitions.
func (f *fetch) keep(partitions []*fetchPartition) {
	var all []*segment
	for _, p := range partitions {
		for i := range p.segments {
			all = append(all, &p.segments[i])
		}

		f.client.countFetched(p)
	}

	f.client.firstFetched = partitions[0].partitionID
	f.charge.Set(int64(len(all)) * segmentOverhead)
	f.records.hold(all)
}

// readOrder returns the partitions that have records, starting after the one that the connection's
// previous fetch read first. The order is by name, because clients rotate their requests too.
func (f *fetch) readOrder() (order []*fetchPartition) {
	for i := range f.partitions {
		p := &f.partitions[i]
		if p.hasRecords() { // the permission may have been revoked during the wait
			_, p.code = f.client.resolve(p.topic, p.partition)
		}

		if p.hasRecords() {
			order = append(order, p)
		}
	}

	slices.SortFunc(order, func(a, b *fetchPartition) int { return a.compare(b.partitionID) })
	next := max(slices.IndexFunc(order, func(p *fetchPartition) bool { return p.compare(f.client.firstFetched) > 0 }),
		0)

	return slices.Concat(order[next:], order[:next])
}

func (c *client) countFetched(p *fetchPartition) {
	p.index.CountDelivered(p.records, int64(p.bytes))
	if p.next < p.end {
		p.index.NoteGap(p.next, p.end) // the next fetch then does not read it again
	}

	c.listed.CountOut(int(p.records))
	c.srv.stats.Update(func(total *api.Status) {
		total.RecordsOut += p.records
		total.BytesOut += int64(p.bytes)
	})
	if p.skipped > 0 {
		p.index.Counted.Store(p.end)
		c.srv.stats.Update(func(total *api.Status) { total.SkippedEntries += p.skipped })
	}

	if p.whySkipped != nil {
		c.srv.logLimiter.WarnObject(c.host, "skipped entries that a Kafka consumer cannot read", p.topic,
			"peer", c.address, "topic", p.topic, "partition", p.partition, "offset", p.offset, "err", p.whySkipped)
	}
}
