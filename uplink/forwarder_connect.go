package uplink

import (
	"context"
	"math/rand/v2"
	"slices"
	"strings"
	"time"

	"wayside/uplink/api"
	"wayside/uplink/internal/flow"
	"wayside/uplink/internal/plan"
	"wayside/uplink/internal/remote"
)

// sender owns a forwarder's producer in the cloud. It opens and closes the producer, executes the
// planner's sends and handles their results.
type sender struct {
	f *forwarder

	confirmed        bool // a receipt has arrived since the start or the last failure
	timedOut         bool // the last failure was an overdue receipt, which a new producer does not disprove
	producer         *remote.Producer
	previous         *remote.ClosingProducer // the last producer, which may still be closing
	oversizedBuffer  bool                    // the producer has sent a message larger than largeBatchBuffer in a batch
	config           producerConfig          // of the producer that is open or being opened
	opening          bool
	reconnects       flow.ReconnectLimiter // limits how often producers are replaced
	breakerChanged   <-chan struct{}
	breakerRetryAt   time.Time
	nextSendAt       time.Time // earliest time of the next send, for rate limiting
	watchdog         flow.Watchdog
	window           flow.AdaptiveWindow
	busySince        time.Time // first of consecutive ProducerBusy errors, or zero
	readBackFailures int       // consecutive failed read-backs
	reorderLoggedAt  uint64    // Recovery.StoredBelow when a reordering was last logged
	refusedSequence  uint64    // sequence ID of the last send refused with NotAllowedError
	refusals         int       // consecutive refusals of that send
	lastUsed         time.Time // last send or receipt
	ackedBytes       int       // bytes confirmed since the last noteReceipts
	lastAcked        uint64    // end of the last confirmed send in the shared window
	lastSend         uint64    // end of the last send in the shared window
	queued           bool      // the last send attempt had to wait for the shared window
	draining         bool      // the window exceeded trickleBytes and still has unsent messages
	reserved         int64     // data cap bytes reserved for the next send
	shortfall        shortfall // result of the last data cap reservation
}

// connect opens a producer in the background, unless a backoff, the slot pool or the circuit
// breaker prevents it. It always returns false, because the planner must wait.
func (se *sender) connect(spec plan.ProducerSpec, now time.Time) bool {
	if se.producer != nil {
		se.closeProducer() // the planner needs a different producer
	}
	if se.opening || now.Before(se.f.retryAt) {
		return false
	}
	if reason := se.f.up.blockedReason(); reason != "" {
		se.f.backOff(now, se.f.up.opts.BackoffMax, api.Waiting, reason)
		return false
	}
	small := !se.f.hasBacklog() && se.fitsSmallQueue()
	if !se.f.slot.acquire(small) {
		return false
	}
	ok, delay, changed := se.f.up.pool.Breaker.Allow(now)
	if !ok {
		se.breakerChanged, se.breakerRetryAt = changed, now.Add(delay)
		se.f.reporter.setBreakerState()
		return false
	}
	se.breakerChanged, se.opening = nil, true
	se.f.reporter.setState(api.Connecting, "")
	previous, known := se.previous, se.f.sharder.assignment.Partitions()
	config := se.configure(small)
	opts := remote.ProducerOptions{
		Topic: spec.Topic, Name: spec.Name, BatchSize: spec.BatchSize, Encoding: config.Encoding, Schema: config.schema,
		MaxPending: max(se.f.up.opts.WindowMessages, se.f.planner.LargestBatch()),
	}
	if small {
		opts.MaxPending = smallProducerMessages
	}
	se.f.up.wg.Go(func() {
		previous.AwaitClose(se.f.up.opts.OperationTimeout)
		var pr *remote.Producer
		n, err := se.f.sharder.fetchPartitionCount(spec.Topic)
		if err == nil && n == known && !se.f.sharder.obsolete(spec.Topic, n) {
			pr, err = se.f.up.pool.OpenProducer(se.f.run, opts, se.postResult)
		}
		se.f.post(event{kind: producerOpened, producer: pr, spec: spec, began: now, err: err, partitions: n})
	})
	return false
}

func (se *sender) onOpened(e *event, now time.Time) {
	se.opening = false
	pr := e.producer
	if e.err != nil {
		if !se.handleSchemaRequired(e.err, now) {
			se.openFailed(e.err, e.began, now)
		}
		return
	}
	se.f.up.pool.Breaker.OnConnected()
	n, recounted := e.partitions, pr == nil
	if pr != nil && pr.Partitions() > 1 {
		n, recounted = pr.Partitions(), true
		pr.Close()
	}
	if pr == nil && n == se.f.sharder.assignment.Partitions() && !se.f.sharder.obsolete(e.spec.Topic, n) {
		return // the new count became known during this attempt; the plan is still valid
	}
	if recounted {
		se.onPartitionsDiscovered(n, now)
		return
	}
	if se.f.consumer == nil || se.f.stopping() {
		pr.Close()
		return
	}
	se.producer, se.lastUsed, se.busySince, se.oversizedBuffer = pr, now, time.Time{}, false
	se.f.slot.beginTurn(now)
	se.watchdog.Start(now)
	offline, known := se.f.up.broker.Clock().Since(se.f.planner.Plan.LastContact)
	se.f.planner.OnOpened(e.spec, pr.LastSequenceID, !known || offline >= se.f.up.opts.DedupWindow)
	if se.f.planner.Recovery.NameTaken() {
		se.onSequenceConflict(uint64(pr.LastSequenceID), now)
		return
	}
	if !se.f.planner.Recovery.Needed {
		se.f.planner.Plan.LastContact = se.f.up.broker.Clock().Now()
	}
	se.f.open.Store(true)
	se.f.consumer.consumer.Wake()
	se.nextSendAt = now.Add(flushDelay) // until the window shows whether there is a backlog
	se.f.sharder.checkAt = now.Add(se.f.up.opts.PartitionCheckInterval)
	if !se.timedOut || !se.f.reporter.state().Failing() {
		se.f.reporter.setState(api.Connected, "")
	}
	se.f.sharder.openLiveLane()
	if pr.ConnectionLost() {
		se.fail(remote.ClassUnreachable, "", now)
	}
}

// onPartitionsDiscovered handles a target whose partition count n differs from the planned one.
func (se *sender) onPartitionsDiscovered(n int, now time.Time) {
	switch {
	case se.f.consumer == nil || se.f.stopping():
	case n == se.f.sharder.assignment.Partitions(): // the plan was made for another partition count
		se.f.planner.Retarget(se.f.sharder.cloudTopic(n).String())
		se.f.planner.BumpEpoch()
	default:
		se.f.sharder.setPartitionCount(n, now)
	}
}

// openFailed classifies a failure to open a producer and backs off.
func (se *sender) openFailed(err error, since, now time.Time) {
	se.f.slot.release() // other topics may be on a cloud broker that is reachable
	state, reason, maxDelay := se.f.up.pool.OpenFailed(err, since, now)
	if name, _ := remote.ParseServerError(err.Error()); name != "ProducerBusy" || se.f.consumer == nil {
		se.busySince = time.Time{}
	} else if se.busySince.IsZero() {
		se.busySince = now
	} else if now.Sub(se.busySince) > busyKeepAlives*se.f.up.opts.KeepAlive {
		se.busySince = time.Time{}
		se.onNameConflict(now, "another client is connected with this device's producer name")
		return
	}
	se.f.backOff(now, maxDelay, state, reason)
}

// busyKeepAlives is the number of keepalive intervals after which ProducerBusy cannot be caused by a
// dead connection of this device. The cloud closes a dead connection after two.
const busyKeepAlives = 6

// closeProducer closes the producer. All unconfirmed sends are then in doubt.
func (se *sender) closeProducer() {
	se.f.commit()
	se.f.open.Store(false)
	se.f.releaseOverdraft()
	if se.producer.Disconnected() {
		se.f.up.window.OnLoss(se.lastSend)
	}
	se.previous, se.producer = se.producer.Close(), nil
	se.f.up.window.Leave(se.f.mailbox.wake)
	se.f.planner.OnLost()
	se.window.Reset()
	se.f.planner.Limits.MaxSingles = se.f.up.opts.BatchMessages
}

// fail closes the producer after an error and backs off. An unreachable cloud counts against the
// circuit breaker only if no topic has had a receipt since the producer was opened.
func (se *sender) fail(class remote.ErrorClass, reason string, now time.Time) {
	if se.producer == nil {
		return
	}
	pr := se.producer
	se.closeProducer()
	if reason == "" {
		reason, _ = se.f.up.pool.HintSince(pr.OpenedAt)
	}
	if reason == "" {
		reason = "the connection was closed"
	}
	maxDelay := se.f.up.opts.BackoffMax
	state := api.BackingOff
	if class == remote.ClassRefused || class == remote.ClassCredentials {
		maxDelay, state = se.f.up.opts.RefusedBackoffMax, api.Refused
	}
	if class == remote.ClassUnreachable && se.f.up.pool.Breaker.NoReceiptSince(pr.OpenedAt) {
		se.f.up.pool.Breaker.OnFailure(now, pr.OpenedAt, false, reason)
	}
	se.f.counters.reconnects.Add(1)
	se.reconnects.Record(now)
	se.f.backOff(now, maxDelay, state, reason)
	se.f.retryAt = flow.Later(se.f.retryAt, now.Add(se.reconnects.Delay(now, se.f.up.opts.BackoffMax)))
}

// postResult passes a result of the producer to the forwarder's goroutine.
func (se *sender) postResult(r remote.Result) {
	kind := sendCompleted
	if r.Disconnected {
		kind = producerLost
	}
	se.f.post(event{kind: kind, producer: r.Producer, index: r.Index, before: r.Before, id: plan.MessageID{Ledger: r.ID.Ledger, Entry: r.ID.Entry}, err: r.Err})
}

// checkTimeouts closes the producer if a receipt is overdue, or if the producer is idle or holds an
// oversized buffer.
func (se *sender) checkTimeouts(now time.Time) {
	if se.producer == nil {
		return
	}
	if w := &se.f.planner.Window; w.InFlight > 0 && !se.f.planner.DeadLettering {
		se.watchdog.Start(flow.Later(se.watchdog.Since, se.f.up.window.LastAckBefore(w.Oldest().Msg.sendEnd)))
		if !now.Before(se.receiptDeadline(now)) {
			se.onReceiptTimeout(now)
			return
		}
	}
	if se.oversizedBuffer && se.f.planner.Window.InFlight == 0 {
		se.closeProducer()
		se.f.reporter.setState(api.Idle, "")
		return
	}
	if se.f.idle() && !now.Before(se.lastUsed.Add(se.f.up.opts.IdleTimeout)) {
		se.closeProducer()
		se.f.deadLetters.release()
		se.f.reporter.setState(api.Idle, "")
	}
}

// onReceiptTimeout closes a producer whose next receipt is overdue.
func (se *sender) onReceiptTimeout(now time.Time) {
	since := se.watchdog.Since
	se.watchdog.OnTimeout()
	se.f.up.pool.OnTimeout(since)
	se.fail(remote.ClassUnreachable, "no receipt for "+now.Sub(since).Round(time.Second).String(), now)
	se.timedOut = true
}

// receiptDeadline returns when to check the watchdog. To save work, it sums the bytes in flight
// only after the deadline for an empty send has passed.
func (se *sender) receiptDeadline(now time.Time) time.Time {
	if soonest := se.watchdog.Deadline(0); now.Before(soonest) {
		return soonest
	}
	return se.watchdog.Deadline(se.f.planner.HeadBytes())
}

// noteReceipts updates the watchdog, backoff, circuit breaker and shared window after receipts.
func (se *sender) noteReceipts(now time.Time) {
	if se.ackedBytes == 0 {
		return
	}
	se.watchdog.OnAck(now, se.ackedBytes)
	se.ackedBytes, se.lastUsed = 0, now
	se.f.planner.Plan.LastContact = se.f.up.broker.Clock().Now()
	se.f.releaseOverdraft()
	se.f.backoff.Reset()
	se.noteSuccess()
	if se.producer != nil { // otherwise a failure has followed the receipts
		se.f.reporter.clearFailure()
	}
	se.f.up.pool.Breaker.OnReceipt(now)
	se.f.up.window.OnAck(se.lastAcked, now)
}

// noteSuccess is called for each receipt. The first one after the start or after a
// failure suggests that the cloud has recovered for other topics too.
func (se *sender) noteSuccess() {
	if se.confirmed {
		return
	}
	se.confirmed = true
	select {
	case se.f.up.succeeded <- struct{}{}:
	default:
	}
}

// Limits of probeRefusals, which bound its traffic.
const (
	probedTopics     = 4   // per round
	connectingRounds = 120 // consecutive rounds that may open a connection
)

// probeRefusals repeats some refused requests every RefusalProbeInterval until the uplink stops, so that
// a refusal ends soon after its cause. A success ends the backoff of the other topics.
func (u *Uplink) probeRefusals() {
	for rounds := 0; sleep(u.run, u.opts.RefusalProbeInterval); {
		refused := slices.DeleteFunc(u.forwarders(), func(f *forwarder) bool { return f.reporter.state() != api.Refused })
		rand.Shuffle(len(refused), func(i, j int) { refused[i], refused[j] = refused[j], refused[i] })
		for _, f := range refused[:min(len(refused), probedTopics)] {
			f.retryNow.Store(true)
			f.wake()
		}
		var reconnects []func()
		if _, denied, _ := u.pool.Breaker.State(); denied {
			reconnects = append(reconnects, u.pool.Breaker.RetryNow)
		}
		for _, w := range u.downlinks {
			if w.Status().State == api.Refused {
				reconnects = append(reconnects, w.RetryNow)
			}
		}
		if len(reconnects) == 0 {
			rounds = 0
		} else if rounds < connectingRounds {
			rounds++
			for _, retry := range reconnects {
				retry()
			}
		}
	}
}

// Limits of a read-back.
const (
	readBackWindows     = 4 // limit on bytes of other producers' entries, in send windows
	readBackTimeouts    = 3 // duration, in receipt timeouts
	maxReadBackAttempts = 5 // failed attempts before the result counts as inconclusive
	maxReadBacks        = 8 // concurrent read-backs; each has a connection and takes about 7 round trips
)

// readBack reads the end of the cloud topic. It blocks until it has a result or ctx ends.
func (u *Uplink) readBack(ctx context.Context, q *plan.ReadBackQuery) plan.ReadBackResult {
	if q.Contested && q.Incarnation == "" {
		return plan.ReadBackResult{Inconclusive: "the route has provenance: none, so messages from a copy of this store cannot be recognized"}
	}
	select {
	case u.readBacks <- struct{}{}:
		defer func() { <-u.readBacks }()
	case <-ctx.Done():
		return plan.ReadBackResult{Err: ctx.Err()}
	}
	ctx, cancel := context.WithTimeout(ctx, readBackTimeouts*u.opts.ReceiptTimeout)
	defer cancel()
	s := plan.NewScan(q, u.entries.Open)
	visit := func(at remote.MessageID, entry []byte) bool {
		return s.Visit(plan.MessageID{Ledger: at.Ledger, Entry: at.Entry}, entry)
	}
	return s.Result(markDenied(u.pool.ReadTail(ctx, u.entries, q.Topic, remote.MessageID{Ledger: q.Start.Ledger, Entry: q.Start.Entry}, visit)))
}

// readBack starts a read-back. The producer stays open meanwhile: while it holds the producer name,
// no earlier connection can add entries under that name.
func (se *sender) readBack() {
	pr, q := se.producer, se.f.planner.Recovery.Query()
	q.MaxBytes = readBackWindows * flow.MaxGrowth * se.f.up.opts.WindowBytes
	if se.f.route.Provenance != ProvenanceNone {
		q.Incarnation = se.f.incarnation
	}
	se.f.up.wg.Go(func() {
		se.f.post(event{kind: readBackDone, producer: pr, readback: new(se.f.up.readBack(pr.ConnContext(), q))})
	})
}

// onReadBack applies the result of a read-back, or closes the producer to retry it.
func (se *sender) onReadBack(result *plan.ReadBackResult, now time.Time) {
	if se.producer.ConnectionLost() { // producerLost follows; this does not count as an attempt
		return
	}
	if result.Err != nil {
		result.Inconclusive = "failed to read the cloud topic: " + se.f.up.pool.Redact(result.Err.Error())
		if se.readBackFailures++; se.readBackFailures < maxReadBackAttempts {
			se.fail(remote.ClassUnreachable, result.Inconclusive, now)
			return
		}
	}
	se.readBackFailures = 0
	log := se.f.up.opts.Logger.With("topic", se.f.name.String(), "route", se.f.route.Name,
		"from", se.f.planner.Plan.Next, "to", se.f.planner.Recovery.UncertainEnd()-1, "found", len(result.Found))
	se.f.planner.Recovery.OnReadBack(result.Found, result.Inconclusive == "")
	se.f.planner.Plan.LastContact = se.f.up.broker.Clock().Now()
	if result.Inconclusive == "" {
		log.Info("read back the cloud topic; resending only the unconfirmed messages that are missing")
		return
	}
	log.Warn("read-back is inconclusive; unconfirmed messages are delivered at least once", "reason", result.Inconclusive)
}

// markDenied replaces an authentication or authorization error by plan.ErrReadDenied.
func markDenied(err error) error {
	if err != nil && (remote.Classify(err) == remote.ClassCredentials || strings.Contains(err.Error(), "AuthorizationError")) {
		return plan.ErrReadDenied
	}
	return err
}
