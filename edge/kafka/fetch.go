package kafka

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"wayside/edge"
	"wayside/edge/catalog"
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
)

// fetch is a Fetch request from its arrival until its response is written. The request's charge
// covers its partitions.
type fetch struct {
	conn               *conn
	version            int16
	code               errorCode // of the whole request
	minBytes, maxBytes int
	maxWait            time.Duration
	partitions         []fetchPartition // in request order

	wake    chan struct{} // watches the topics of all partitions
	charge  memory.Charge // of the segments and the write buffer
	records recordCache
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

	code     errorCode
	index    *topic.Index // watched unless it is nil
	bounds   topic.IndexBounds
	segments []segment
}

// fetch handles Fetch.
func (c *conn) fetch(ctx context.Context, req *kmsg.FetchRequest, correlationID int32) error {
	f := c.newFetch(req)
	defer f.close()
	if err := f.wait(ctx); err != nil {
		return err
	}
	if err := f.read(ctx); err != nil {
		return err
	}
	return f.write(ctx, correlationID)
}

func (c *conn) newFetch(req *kmsg.FetchRequest) *fetch {
	f := &fetch{
		conn: c, version: req.Version, minBytes: int(req.MinBytes), maxBytes: int(req.MaxBytes),
		maxWait: min(time.Duration(req.MaxWaitMillis)*time.Millisecond, maxFetchWait),
		wake:    make(chan struct{}, 1), charge: c.srv.broker.Memory().Objects().NewCharge(), records: recordCache{fetcher: c.srv.fetcher},
	}
	if req.Version >= 7 && req.SessionEpoch > 0 { // an incremental fetch
		f.code = errFetchSessionIDNotFound
		return f
	}
	for _, t := range req.Topics {
		f.partitions = slices.Grow(f.partitions, len(t.Partitions))
		for _, p := range t.Partitions {
			f.partitions = append(f.partitions, fetchPartition{partitionID: partitionID{t.Topic, p.Partition}, offset: p.FetchOffset, maxBytes: int(p.PartitionMaxBytes)})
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
	due, available := len(f.partitions) == 0, int64(0)
	for i := range f.partitions {
		p := &f.partitions[i]
		f.update(ctx, p)
		due = due || p.code != errNone
		if p.hasRecords() {
			available += max(min(p.index.EstimateBytes(uint64(p.offset), p.bounds.Readable), int64(p.maxBytes)), 1)
		}
	}
	return due || available >= int64(min(f.minBytes, maxFetchBytes))
}

// update sets the bounds or the error code of p. It opens the topic, again if that was unloaded.
func (f *fetch) update(ctx context.Context, p *fetchPartition) {
	for {
		if p.index == nil {
			var t *topic.Topic
			if t, p.code = f.conn.watch(ctx, p.partitionID, f.wake); t == nil {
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
			p.code = f.conn.readFailed(p.topic, err)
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
func (c *conn) watch(ctx context.Context, id partitionID, wake chan<- struct{}) (*topic.Topic, errorCode) {
	for {
		name, code := c.resolve(ctx, id.topic, id.partition, catalog.Consume)
		if code != errNone {
			return nil, code
		}
		t, err := c.srv.broker.Open(ctx, name, false)
		if err == nil {
			err = t.Index().Watch(wake)
		}
		if err == nil {
			return t, errNone
		}
		if !errors.Is(err, edge.ErrUnloaded) {
			return nil, c.readFailed(id.topic, err)
		}
	}
}

// readFailed returns the code for a failure to open or read a topic.
func (c *conn) readFailed(topic string, err error) errorCode {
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

// read converts the records of the response. It waits for its turn if there are any.
func (f *fetch) read(ctx context.Context) error {
	order := f.readOrder()
	if len(order) == 0 {
		return nil
	}
	c, fetcher := f.conn, f.conn.srv.fetcher
	if err := fetcher.lock(ctx); err != nil {
		return err
	}
	defer fetcher.unlock()
	room, empty := min(f.maxBytes, fetcher.responseLimit()), true
	var all []*segment
	for _, p := range order {
		if _, p.code = c.resolve(ctx, p.topic, p.partition, catalog.Consume); p.code != errNone {
			continue // the permission was revoked during the wait
		}
		r, err := fetcher.convert(ctx, p.index, uint64(p.offset), p.bounds.Readable, min(room, p.maxBytes), empty)
		if err != nil {
			p.code = c.readFailed(p.topic, err)
			continue
		}
		if empty {
			c.firstFetched, empty = p.partitionID, false
		}
		p.segments = r.segments
		for i := range p.segments {
			all = append(all, &p.segments[i])
		}
		c.countFetched(p, &r)
		full := r.stopped && (room <= p.maxBytes || r.bytes == 0)
		if room -= r.bytes; full || room <= 0 {
			break
		}
	}
	f.charge.Set(int64(len(all)) * segmentOverhead)
	f.records.hold(all...)
	return nil
}

// readOrder returns the partitions that have records, starting after the one that the connection's
// previous fetch read first. The order is by name, because clients rotate their requests too.
func (f *fetch) readOrder() (order []*fetchPartition) {
	for i := range f.partitions {
		if p := &f.partitions[i]; p.hasRecords() {
			order = append(order, p)
		}
	}
	slices.SortFunc(order, func(a, b *fetchPartition) int { return a.compare(b.partitionID) })
	next := max(slices.IndexFunc(order, func(p *fetchPartition) bool { return p.compare(f.conn.firstFetched) > 0 }), 0)
	return slices.Concat(order[next:], order[:next])
}

func (c *conn) countFetched(p *fetchPartition, r *converted) {
	p.index.CountDelivered(r.records, int64(r.bytes))
	c.listed.CountOut(int(r.records))
	c.srv.stats.recordsOut.Add(r.records)
	c.srv.stats.bytesOut.Add(int64(r.bytes))
	if r.skipped > 0 {
		c.srv.stats.skippedEntries.Add(r.skipped)
		c.srv.logLimiter.WarnObject(c.host, "skipped entries that a Kafka consumer cannot read", p.topic,
			"peer", c.address, "topic", p.topic, "partition", p.partition, "offset", p.offset, "entries", r.skipped, "err", r.whySkipped)
	}
}
