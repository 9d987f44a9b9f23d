package downlink

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"os"
	"strings"
	"sync"
	"time"

	"google.golang.org/protobuf/proto"

	"wayside/edge"
	"wayside/edge/broker"
	"wayside/uplink/api"
	"wayside/uplink/internal/datacap"
	"wayside/uplink/internal/flow"
	"wayside/uplink/internal/remote"
	"wayside/uplink/internal/route"
	"wayside/wire/pulsarpb"
)

// Config holds what all downlinks share. The settings are documented in uplink.Options.
type Config struct {
	Broker  *broker.Broker
	Pool    *remote.Pool
	Entries *remote.EntryReader
	DataCap *datacap.Controller
	Logger  *slog.Logger
	Clock   func() time.Time

	// Context ends when the downlinks must stop. They then wait for entries that are being
	// stored, until Abort is closed.
	Context context.Context
	Abort   <-chan struct{}
	// Blocked returns why no connection may be opened now, or "".
	Blocked func() string
	// OnState is called whenever a downlink sets its state, with the previous state. attrs are for
	// logging.
	OnState func(state, old api.State, name edge.TopicName, reason string, attrs ...any)

	URL, EdgeID, Cluster string
	MaxMessageSize       int
	// WindowMessages and WindowBytes bound the prefetch of one downlink.
	WindowMessages, WindowBytes int

	OperationTimeout, PartitionCheckInterval  time.Duration
	BackoffMin, BackoffMax, RefusedBackoffMax time.Duration
	ReconnectsPerMinute                       int
	ReconnectWindow                           time.Duration
}

func (c *Config) stopping() bool { return c.Context.Err() != nil }

func (c *Config) aborted() bool {
	select {
	case <-c.Abort:
		return true
	default:
		return false
	}
}

// Worker runs one downlink. Its goroutine receives an entry, publishes it on the local topic
// without waiting for the disk, and acknowledges it in the cloud once it is durable. Any
// failure ends the subscription, and the cloud redelivers what was not acknowledged. Fields
// without a remark belong to that goroutine.
type Worker struct {
	cfg        *Config
	rule       *route.DownlinkRule
	publisher  publisher
	schemas    schemaMapper
	backoff    flow.Backoff
	limiter    flow.ReconnectLimiter
	partitions int // of the cloud topic at the last subscription

	meanSize int                 // moving average of the bytes per message, 0 before the first
	corrupt  map[uint64]sourceID // by consumer ID, the last entry that may have been damaged in transit
	// permitsUnknown is set after an entry for which the broker may have deducted any number
	// of permits. Subscribing again resets them.
	permitsUnknown bool

	inFlight, inFlightBytes int // local entries that are published and not yet durable
	storeErr                error

	lastLogged map[string]time.Time // by log message, see logLimited

	wake chan struct{} // capacity one: results is not empty

	mu      sync.Mutex
	results []publishResult    // guarded by mu
	report  api.DownlinkStatus // guarded by mu
	retryAt time.Time          // zero if no retry is scheduled
}

// pendingEntry is a cloud entry that is not yet acknowledged.
type pendingEntry struct {
	consumer *consumer
	id       sourceID
	refs     int // its local entries in flight, plus one while more may be published
}

// publishResult is the outcome of publishing one local entry.
type publishResult struct {
	entry      *pendingEntry
	messages   int    // that the local entry completes; 0 for a chunk other than the last
	bytes      int    // of the local entry
	deadLetter string // the reason, "" for an entry on the target topic
	noSchema   bool   // the cloud does not have the entry's schema version
	duplicate  bool
	err        error
}

const (
	// Permits granted before the size of the messages is known, and the least afterwards.
	initialPermits = 16
	minPermits     = 4
	// maxInFlightBytes bounds the local entries of one downlink that wait for the disk. A
	// larger entry is published alone.
	maxInFlightBytes = 1 << 20
	// messageOverhead is added to the size of each message.
	messageOverhead = 64
	// closeTimeout bounds the wait for the cloud to confirm that the consumers are closed.
	closeTimeout = 2 * time.Second
)

// NewWorker returns the worker for a downlink, in the state Connecting since now.
func NewWorker(d *route.DownlinkRule, now time.Time) *Worker {
	return &Worker{
		rule: d, wake: make(chan struct{}, 1), corrupt: map[uint64]sourceID{}, lastLogged: map[string]time.Time{},
		report: api.DownlinkStatus{From: d.Source.String(), To: d.Target.String(), Subscription: d.Subscription, State: api.Connecting, Since: api.NewTime(now)},
	}
}

// Run consumes the cloud topic, resubscribing after failures, until cfg.Context is canceled.
func (r *Worker) Run(cfg *Config) {
	r.cfg = cfg
	r.backoff = flow.Backoff{Min: cfg.BackoffMin}
	r.limiter = flow.ReconnectLimiter{Limit: cfg.ReconnectsPerMinute, Window: cfg.ReconnectWindow}
	r.publisher = publisher{cfg: cfg, maxProducers: baseProducerCache}
	r.schemas = schemaMapper{cfg: cfg, from: r.rule.Source, to: r.rule.Target}
	for !r.cfg.stopping() {
		s, pause, changed := r.open()
		if s != nil {
			pause = r.serve(s)
		}
		r.publisher.close()
		t := time.NewTimer(pause)
		select {
		case <-t.C:
		case <-changed:
		case <-r.cfg.Context.Done():
		}
		t.Stop()
	}
}

// backOff reports why the worker waits and returns the delay, which grows up to maxDelay.
func (r *Worker) backOff(state api.State, reason string, most time.Duration) time.Duration {
	now := time.Now()
	pause := max(r.backoff.Next(most), r.limiter.Delay(now, r.cfg.BackoffMax))
	r.setState(state, reason, now.Add(pause))
	return pause
}

// open subscribes if the link may be used and the local topic accepts messages. Otherwise it
// returns how long to wait, and possibly a channel that ends the wait early.
func (r *Worker) open() (s *subscription, pause time.Duration, changed <-chan struct{}) {
	link, turned := r.cfg.Pool, r.cfg.DataCap.Changed()
	if b := r.cfg.DataCap.Blocked(); b != nil {
		r.setState(api.Waiting, b.Reason, time.Time{})
		return nil, r.cfg.BackoffMax, turned
	}
	if err := r.publisher.probe(r.cfg.Context, r.rule); err != nil {
		return nil, r.backOff(api.Waiting, "on "+r.rule.Target.String()+": "+err.Error(), r.cfg.BackoffMax), nil
	}
	if why := r.cfg.Blocked(); why != "" {
		return nil, r.backOff(api.Waiting, why, r.cfg.BackoffMax), nil
	}
	ok, pause, changed := link.Breaker.Allow(time.Now())
	if !ok {
		if reason, refused, until := link.Breaker.State(); refused {
			r.setState(api.Refused, reason, until)
		} else if reason != "" {
			r.setState(api.BackingOff, reason, until)
		}
		return nil, max(pause, time.Millisecond), changed
	}
	since := time.Now()
	s, err := r.cfg.subscribe(r.rule, r.partitions)
	if err != nil && r.cfg.stopping() {
		link.Breaker.OnInconclusive()
		return nil, 0, nil
	}
	if err != nil {
		r.limiter.Record(since)
		state, reason, most := link.OpenFailed(err, since, time.Now())
		reason = strings.Replace(reason, "producing to", "consuming from", 1)
		if most == 0 { // the circuit breaker decides when to retry
			r.setState(state, reason, time.Time{})
			return nil, time.Millisecond, nil
		}
		return nil, r.backOff(state, reason, most), nil
	}
	link.Breaker.OnConnected()
	r.partitions = max(r.partitions, s.partitions)
	r.publisher.maxProducers = baseProducerCache + 2*s.partitions
	r.setState(api.Connected, "", time.Time{})
	return s, 0, nil
}

// serve consumes until the subscription ends, closes it, and returns the delay before the next.
func (r *Worker) serve(s *subscription) time.Duration {
	opened := time.Now()
	r.storeErr, r.permitsUnknown = nil, false
	r.schemas.reset()
	err := r.consume(s)
	if errors.As(err, new(connectionError)) {
		s.close()
	}
	for r.inFlight > 0 && !r.cfg.aborted() {
		select {
		case <-r.wake:
			_ = r.drainResults(s) // acknowledgements that are not sent lead to duplicates, which are dropped
		case <-r.cfg.Abort:
		}
	}
	r.closeConsumers(s)
	s.close()
	if err == nil || r.cfg.stopping() {
		return 0
	}
	r.count(func(s *api.DownlinkStatus) { s.Reconnects++ })
	if !isFromCloud(err) {
		return r.backOff(api.Waiting, "on "+r.rule.Target.String()+": "+err.Error(), r.cfg.BackoffMax)
	}
	now, gate := time.Now(), r.cfg.Pool.Breaker
	if now.Sub(opened) > r.cfg.ReconnectWindow {
		r.backoff.Reset()
	}
	if errors.As(err, new(connectionError)) && gate.NoReceiptSince(opened) {
		gate.OnFailure(now, opened, false, err.Error())
	}
	r.limiter.Record(now)
	return r.backOff(api.BackingOff, err.Error(), r.cfg.BackoffMax)
}

// connectionError is the failure of a connection to the cloud.
type connectionError struct{ cause error }

func (e connectionError) Error() string {
	switch {
	case errors.Is(e.cause, io.EOF):
		return "the cloud closed the connection"
	case errors.Is(e.cause, os.ErrDeadlineExceeded):
		return "the cloud does not answer keepalives"
	}
	return "the connection to the cloud failed: " + e.cause.Error()
}

// errPartitionsChanged makes consume return so that the worker subscribes to new partitions.
var errPartitionsChanged = errors.New("the number of partitions has changed")

// consume handles frames and publish results. It returns nil if the subscription should end
// although nothing has failed.
func (r *Worker) consume(s *subscription) error {
	barred := r.cfg.DataCap.Changed()
	if r.cfg.DataCap.Blocked() != nil {
		return nil
	}
	var err error
	for _, c := range s.consumers {
		if err = c.flow(r.window(s)); err != nil {
			return err
		}
	}
	recount := time.NewTicker(r.cfg.PartitionCheckInterval)
	defer recount.Stop()
	var resubscribe <-chan time.Time
	for err == nil {
		if r.permitsUnknown && resubscribe == nil {
			resubscribe = time.After(r.cfg.BackoffMin) // first drain the entries that the broker has already sent
		}
		select {
		case f := <-s.frames:
			err = r.handle(s, &f)
		case <-r.wake:
			err = r.drainResults(s)
		case <-recount.C:
			if conn := s.consumers[0].conn; s.partitions > 0 {
				err = fromCloud(conn.Send(&pulsarpb.CommandPartitionedTopicMetadata{Topic: proto.String(r.rule.Source.String()), RequestId: conn.RequestID()}))
			}
		case <-resubscribe:
			return nil
		case <-barred:
			return nil
		case <-r.cfg.Context.Done():
			return nil
		}
	}
	if errors.Is(err, errPartitionsChanged) {
		return nil
	}
	return err
}

func (r *Worker) handle(s *subscription, f *frame) error {
	if f.err != nil {
		return fromCloud(connectionError{f.err})
	}
	switch f.cmd.GetType() {
	case pulsarpb.BaseCommand_MESSAGE:
		return r.receive(s, f)
	case pulsarpb.BaseCommand_CLOSE_CONSUMER:
		return fromCloud(errors.New("the cloud closed the consumer, for example to move the topic to another broker"))
	case pulsarpb.BaseCommand_TOPIC_MIGRATED:
		return fromCloud(fmt.Errorf("the topic was migrated to %.100q; update uplink.url", f.cmd.GetTopicMigrated().GetBrokerServiceUrl()))
	case pulsarpb.BaseCommand_PARTITIONED_METADATA_RESPONSE:
		if n := f.cmd.GetPartitionMetadataResponse().GetPartitions(); n > uint32(s.partitions) {
			return errPartitionsChanged
		}
	}
	return nil
}

// receive stores one entry and replaces the permits that it used.
func (r *Worker) receive(s *subscription, f *frame) error {
	defer f.lease.Release()
	id := f.cmd.GetMessage().GetMessageId()
	e := &pendingEntry{consumer: f.consumer, id: sourceID{ledger: int64(id.GetLedgerId()), entry: int64(id.GetEntryId())}, refs: 1}
	in := ingestion{worker: r, sub: s, frame: f, entry: e}
	if err := in.run(); err != nil {
		return err
	}
	if r.release(e); e.refs == 0 { // nothing was published, so no result will send the acknowledgement
		if err := f.consumer.flushAcks(); err != nil {
			return err
		}
	}
	if in.permits < 1 || in.permits > maxBatchMessages {
		r.permitsUnknown, in.permits = true, 1
	}
	if size := f.size/in.permits + messageOverhead; r.meanSize == 0 {
		r.meanSize = size
	} else {
		r.meanSize += (size - r.meanSize) / 16
	}
	f.consumer.permits -= in.permits
	return f.consumer.flow(r.window(s))
}

// window returns the permits of each consumer. Together they cover about Config.WindowBytes, which
// the data cap reserves for a downlink.
func (r *Worker) window(s *subscription) int {
	total := initialPermits
	if r.meanSize > 0 {
		total = max(min(r.cfg.WindowBytes/r.meanSize, r.cfg.WindowMessages), minPermits)
	}
	return max(total/len(s.consumers), 1)
}

// awaitRoom blocks until a local entry of size bytes may be published.
func (r *Worker) awaitRoom(s *subscription, size int) error {
	for r.inFlight > 0 && (r.inFlight >= r.cfg.WindowMessages || r.inFlightBytes+size > maxInFlightBytes) {
		select {
		case <-r.wake:
			if err := r.drainResults(s); err != nil {
				return err
			}
		case <-r.cfg.Context.Done():
			return r.cfg.Context.Err()
		}
	}
	return nil
}

// post passes a result to the worker's goroutine. It runs on the store's goroutine and does not
// block.
func (r *Worker) post(result publishResult) {
	r.mu.Lock()
	r.results = append(r.results, result)
	r.mu.Unlock()
	select {
	case r.wake <- struct{}{}:
	default:
	}
}

// drainResults counts the posted results and acknowledges the entries that are durable.
func (r *Worker) drainResults(s *subscription) error {
	r.mu.Lock()
	results := r.results
	r.results = nil
	r.mu.Unlock()
	for i := range results {
		result := &results[i]
		r.inFlight--
		r.inFlightBytes -= result.bytes
		if result.err != nil {
			if r.storeErr == nil {
				r.storeErr = result.err
			}
			continue // its reference stays, so the cloud entry is never acknowledged
		}
		r.release(result.entry)
		r.record(result)
	}
	if r.storeErr == nil && len(results) > 0 {
		r.backoff.Reset()
		r.cfg.Pool.Breaker.OnReceipt(time.Now())
	}
	for _, c := range s.consumers {
		if err := c.flushAcks(); err != nil {
			return err
		}
	}
	return r.storeErr
}

// release drops a reference to an entry and queues its acknowledgement after the last.
func (r *Worker) release(e *pendingEntry) {
	if e.refs--; e.refs == 0 {
		id := &pulsarpb.MessageIdData{LedgerId: proto.Uint64(uint64(e.id.ledger)), EntryId: proto.Uint64(uint64(e.id.entry))}
		e.consumer.acks = append(e.consumer.acks, id)
	}
}

// closeConsumers waits briefly for the cloud to confirm that the consumers are closed, which
// implies that it has read all acknowledgements and will accept the next exclusive consumer.
func (r *Worker) closeConsumers(s *subscription) {
	for _, c := range s.consumers {
		if c.conn.Send(&pulsarpb.CommandCloseConsumer{ConsumerId: &c.id, RequestId: c.conn.RequestID()}) != nil {
			return
		}
	}
	timeout := time.NewTimer(min(closeTimeout, r.cfg.OperationTimeout))
	defer timeout.Stop()
	for open := len(s.consumers); open > 0; {
		select {
		case f := <-s.frames:
			f.lease.Release()
			if f.err != nil {
				return
			}
			if f.cmd.GetType() == pulsarpb.BaseCommand_SUCCESS {
				open--
			}
		case <-timeout.C:
			return
		case <-r.cfg.Abort:
			return
		}
	}
}

// setState records and reports the state. until is the time of the next retry, or zero.
func (r *Worker) setState(state api.State, reason string, until time.Time) {
	r.mu.Lock()
	old := r.report.State
	if old != state {
		r.report.Since = api.NewTime(r.cfg.Clock())
	}
	r.report.State, r.report.Reason, r.retryAt = state, reason, until
	r.mu.Unlock()
	r.cfg.OnState(state, old, r.rule.Target, reason, "from", r.rule.Source.String(), "to", r.rule.Target.String())
}

func (r *Worker) count(change func(*api.DownlinkStatus)) {
	r.mu.Lock()
	defer r.mu.Unlock()
	change(&r.report)
}

// record counts a local entry that is durable.
func (r *Worker) record(result *publishResult) {
	n := int64(result.messages)
	r.count(func(s *api.DownlinkStatus) {
		switch {
		case result.duplicate:
			s.Duplicates += n
		case result.deadLetter != "":
			s.DeadLetters += n
			s.DeadLetterReason = result.deadLetter
		default:
			s.Received += n
			s.ReceivedBytes += int64(result.bytes)
			s.LastReceived = api.NewTime(r.cfg.Clock())
			if result.noSchema {
				s.WithoutSchema += n
			}
		}
	})
	switch {
	case result.duplicate || n == 0:
	case result.deadLetter != "":
		r.logLimited(slog.LevelError, "downlink dead-lettered a cloud entry", "entry", result.entry.id.String(),
			"reason", result.deadLetter, "dead_letter_topic", r.rule.DeadLetterTopic.String(), "total", r.Status().DeadLetters)
	case result.noSchema:
		r.logLimited(slog.LevelWarn, "downlink stored a message without its schema version, which the cloud does not have",
			"entry", result.entry.id.String(), "total", r.Status().WithoutSchema)
	}
}

// recordOwn counts messages that were skipped to prevent a loop.
func (r *Worker) recordOwn(messages int) {
	r.count(func(s *api.DownlinkStatus) { s.Own += int64(messages) })
	if r.Status().Own == int64(messages) {
		r.cfg.Logger.Info("downlink skips messages that this device sent to the cloud", "from", r.rule.Source.String(), "to", r.rule.Target.String())
	}
}

// logInterval is the least time between two equal log messages of a downlink.
const logInterval = 10 * time.Second

// logLimited logs a message unless it was logged within logInterval.
func (r *Worker) logLimited(level slog.Level, message string, args ...any) {
	if last, ok := r.lastLogged[message]; ok && time.Since(last) < logInterval {
		return
	}
	r.lastLogged[message] = time.Now()
	r.cfg.Logger.With("from", r.rule.Source.String(), "to", r.rule.Target.String()).Log(r.cfg.Context, level, message, args...)
}

// returns a snapshot of the downlink's status. It is safe for concurrent use.
func (r *Worker) Status() api.DownlinkStatus {
	r.mu.Lock()
	defer r.mu.Unlock()
	s := r.report
	s.RetrySeconds = max(0, time.Until(r.retryAt).Seconds())
	return s
}
