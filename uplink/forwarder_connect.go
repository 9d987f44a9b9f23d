package uplink

import (
	"errors"
	"math"
	"sync/atomic"
	"time"

	"golang.org/x/time/rate"

	"wayside/uplink/api"
	"wayside/uplink/internal/flow"
	"wayside/uplink/internal/plan"
	"wayside/uplink/internal/remote"
	"wayside/uplink/internal/route"
)

// sender owns a forwarder's producer in the cloud. It opens and closes the producer, executes the
// planner's sends and handles their results.
type sender struct {
	*stream
	planner  *planner
	budget   *budget
	retry    *retryTimer
	reporter *reporter
	cursor   *cursor
	slot     *slot
	sharder  *sharder

	producer        *remote.Producer
	previous        *remote.ClosingProducer // the last producer, which may still be closing
	config          producerConfig          // the settings of the producer that is open or being opened
	lastUsed        time.Time               // the time of the last send or receipt
	opening         bool
	oversizedBuffer bool // the producer has sent a message larger than largeBatchBuffer in a batch
	hadProducer     bool // a producer has been opened since the forwarder started
	schemaRequired  bool // the cloud topic refuses producers without a schema

	openedName string // the name of the last producer
	provenName string // the last name under which the cloud has stored a message of this sender

	// These fields track failures.
	confirmed        bool // a receipt has arrived since the start or the last failure
	timedOut         bool // the last failure was an overdue receipt, which a new producer does not disprove
	openingFailed    bool // the last attempt to open a producer has failed
	overloaded       bool // it has failed because the cloud is overloaded
	watchdog         flow.Watchdog
	reconnects       flow.ReconnectLimiter
	breakerChanged   <-chan struct{}
	breakerRetryAt   time.Time
	busySince        time.Time // the time of the first of consecutive ProducerBusy errors, or zero
	openTimeouts     int       // the number of consecutive attempts to open a producer that timed out
	readBackFailures int       // the number of consecutive failed read-backs
	reorderLoggedAt  uint64    // Recovery.StoredBelow when a reordering was last logged
	refusedSequence  uint64    // the sequence ID of the last send that was refused with NotAllowedError
	refusals         int       // the number of consecutive refusals of that send

	// These fields pace the sends.
	limiter       *rate.Limiter // the route's rate limit
	nextSendAt    time.Time     // the earliest time of the next send under the rate limits
	overHighShare bool          // the last send of a high route has exceeded link.highShare
	ackedBytes    int           // the bytes that were confirmed since the last noteReceipts
	lastAcked     uint64        // the end of the last confirmed send in the shared window
	lastSend      uint64        // the end of the last send in the shared window
	reserved      int64         // the bytes of the data cap that are reserved for the next send
	shortfall     shortfall     // the result of the last data cap reservation
	lastShortfall atomic.Int32  // a copy of shortfall for other goroutines
	rateChanged   atomic.Bool   // any goroutine sets it when a rate limit has changed
	queued        bool          // the last send attempt had to wait for the shared window

	// fitToLink sets these fields.
	compressedPercent int // the size of the last send after compression; 0 if there was none
	wirePercent       int // the part of a send that counts in the shared window
	linkBatchBytes    int // the size before compression of a send that suits the link
}

// acquireSlot reports whether a small or a full producer may be opened, and queues for a slot otherwise.
func (se *sender) acquireSlot(small bool) bool {
	if se.slot.acquire(small) {
		return true
	}
	se.breakerChanged = nil
	return false
}

// connect opens a producer in the background, unless a backoff, the slot pool or the circuit
// breaker prevents it. It always returns false, because the planner must wait.
func (se *sender) connect(spec plan.ProducerSpec, now time.Time) bool {
	se.closeProducer() // the planner needs a different producer
	if se.opening || now.Before(se.retry.at) {
		return false
	}
	if reason := se.link.blockedReason(); reason != "" {
		se.backOff(now, se.link.opts.BackoffMax, api.Waiting, reason)
		return false
	}
	if until := se.link.pool.Pacer.PausedUntil(); se.overloaded && now.Before(until) {
		se.retry.at = now.Add(min(until.Sub(now), se.link.opts.BackoffMax)) // another topic's success may end the pause
		se.reporter.setRetryTime(until)
		return false
	}
	small := !se.cursor.hasBacklog() && se.fitsSmallQueue()
	if !se.acquireSlot(small) {
		return false
	}
	ok, delay, changed := se.link.pool.Breaker.Allow(now)
	if !ok {
		se.breakerChanged, se.breakerRetryAt = changed, now.Add(delay)
		se.reporter.setBreakerState()
		return false
	}
	se.breakerChanged, se.opening = nil, true
	if se.route.High() && !se.reporter.state().Failing() {
		se.link.window.Expect(se.mailbox.wakeups, now)
	}
	se.reporter.setState(api.Connecting, "")
	previous, known := se.previous, se.assignment.Partitions()
	config := se.configure(small)
	opts := remote.ProducerOptions{
		Topic: spec.Topic, Name: spec.Name, BatchSize: spec.BatchSize, Encoding: config.Encoding, Schema: config.schema,
		MaxPending: max(se.link.opts.WindowMessages, se.planner.LargestBatch()),
	}
	if small {
		opts.MaxPending = smallProducerMessages
	}
	// The client asks for the partitions of its topic anyway, and onOpened checks the answer.
	unpartitioned := se.hadProducer && known == 0 && spec.Topic == se.target.String()
	rank := se.openRank(small, now)
	se.link.wg.Go(func() {
		previous.AwaitClose(se.link.opts.OperationTimeout)
		e := event{kind: producerOpened, spec: spec, partitions: known}
		e.ticket, e.err = se.link.pool.Pacer.Gate.Enter(se.run, rank)
		e.began = time.Now()
		switch {
		case e.err != nil:
		case se.link.pool.Breaker.TrippedSince(now): // another topic has failed meanwhile
			e.ticket.Done(false)
			e.ticket = nil
		case unpartitioned:
			e.producer, e.err = se.link.pool.OpenProducer(se.run, opts, se.postResult)
		default:
			e.producer, e.partitions, e.err = se.countAndOpen(opts, known, e.began)
		}
		se.mailbox.post(e)
	})
	return false
}

// openRank returns the forwarder's rank among those that wait to open a producer. The earliest goes first.
func (se *sender) openRank(small bool, now time.Time) time.Time {
	const headStart = 5 * time.Minute
	switch {
	case se.route.High(): // also after its own attempts have failed during an outage
		return now.Add(-2 * headStart)
	case se.openingFailed: // a topic that hangs must not delay the others
		return now.Add(se.link.opts.OperationTimeout)
	case small: // on a slow link, the topics with a backlog take minutes to open their producers
		return now.Add(-headStart)
	}
	return now
}

// countAndOpen returns the target's partition count, and a producer unless the count rules out the plan,
// which was made for known partitions. It blocks, and runs outside the forwarder's goroutine.
func (se *sender) countAndOpen(opts remote.ProducerOptions, known int, now time.Time) (pr *remote.Producer, n int, err error) {
	pool, target := se.link.pool, se.target.String()
	cached := pool.Pacer.HasPartitions(target, known, now)
	if n = known; !cached {
		n, err = se.sharder.fetchPartitionCount(opts.Topic)
	}
	if err == nil && n > 0 && se.route.Shared {
		err = se.link.homes.save(se.run, &se.link.opts, se.target, n)
	}
	if err != nil || n != known || se.sharder.obsolete(opts.Topic, n) {
		return nil, n, err
	}
	pr, err = pool.OpenProducer(se.run, opts, se.postResult)
	if k, ok := se.sharder.partitionOf(opts.Topic); err != nil || !ok || k < 0 {
		return pr, n, err
	}
	switch {
	case !cached:
		pool.Pacer.RememberPartitions(target, n, now, pr)
	case !pool.Pacer.HasPartitions(target, known, now): // the count has become doubtful meanwhile
		if n, err = se.sharder.fetchPartitionCount(opts.Topic); err != nil || n != known {
			pr.Close()
			pr = nil
		}
	}
	return pr, n, err
}

func (se *sender) onOpened(e *event, now time.Time) {
	se.opening = false
	if e.ticket == nil && e.err == nil { // no attempt was made
		return
	}
	pacer := se.link.pool.Pacer
	se.openingFailed = e.err != nil
	se.overloaded = e.err != nil && pacer.OnOpenFailed(e.err, e.began, now)
	if e.ticket != nil { // The next topic must find the outcome in the circuit breaker.
		defer e.ticket.Done(e.err == nil && pacer.OnOpened(e.began, now))
	}
	pr := e.producer
	if e.err != nil {
		se.link.window.Leave(se.mailbox.wakeups)
		if errors.Is(e.err, errSavePartition) {
			se.link.pool.Breaker.OnConnected()
			se.backOff(now, se.link.opts.BackoffMax, api.Waiting, e.err.Error())
		} else if !se.handleSchemaRequired(e.err, now) {
			se.openFailed(e.err, e.began, now)
		}
		return
	}
	se.link.pool.Breaker.OnConnected()
	n, recounted := e.partitions, pr == nil
	if pr != nil && (pr.Partitions() > 1 || e.spec.Topic == se.target.String() && pr.HasOnePartition()) {
		n, recounted = pr.Partitions(), true
		pr.Close()
	}
	if pr == nil && n == se.assignment.Partitions() && !se.sharder.obsolete(e.spec.Topic, n) {
		return // the new count became known during this attempt; the plan is still valid
	}
	if recounted {
		se.onPartitionsDiscovered(n, now)
		return
	}
	if se.cursor.consumer == nil || se.stopping() {
		pr.Close()
		return
	}
	se.producer, se.lastUsed, se.busySince, se.oversizedBuffer = pr, now, time.Time{}, false
	se.hadProducer, se.openTimeouts = true, 0
	se.openedName = e.spec.Name
	se.slot.beginTurn(se.lastSend, now)
	se.link.window.OnRoundTrip(now.Sub(e.began) / openRoundTrips)
	se.watchdog.Start(now)
	offline, known := se.link.broker.Clock().Since(se.planner.Plan.LastContact)
	se.planner.OnOpened(e.spec, pr.LastSequenceID, !known || offline >= se.link.opts.DedupWindow)
	if se.planner.Recovery.NameTaken() {
		se.onSequenceConflict(uint64(pr.LastSequenceID), now)
		return
	}
	if e.spec.Shared && se.planner.Repeats() {
		se.logger().Warn("the cloud has forgotten the producer, or a copy of this store has used it; unconfirmed messages are delivered at least once",
			"from", se.planner.Plan.Next)
	}
	if !se.planner.Recovery.Needed {
		se.planner.Plan.LastContact = se.link.broker.Clock().Now()
	}
	se.budget.open.Store(true)
	se.cursor.consumer.consumer.Wake()
	se.nextSendAt = now.Add(flushDelay) // By then the window shows whether there is a backlog.
	se.sharder.checkAt = now.Add(se.link.opts.PartitionCheckInterval)
	if !se.timedOut || !se.reporter.state().Failing() {
		se.reporter.setState(api.Connected, "")
	}
	if e.spec.Topic == se.target.String() {
		se.sharder.endDivision()
	}
	se.sharder.openLiveLane()
	if pr.ConnectionLost() {
		se.fail(remote.ClassUnreachable, "", now)
	}
}

// onPartitionsDiscovered handles a target whose partition count n differs from the planned one.
func (se *sender) onPartitionsDiscovered(n int, now time.Time) {
	switch {
	case se.cursor.consumer == nil || se.stopping():
	case n == se.assignment.Partitions(): // the plan was made for another partition count
		se.planner.Retarget(se.sharder.cloudTopic(n).String())
		se.planner.BumpEpoch()
	default:
		se.sharder.setPartitionCount(n, now)
	}
}

// openFailed classifies a failure to open a producer and backs off.
func (se *sender) openFailed(err error, since, now time.Time) {
	se.slot.release() // other topics may be on a cloud broker that is reachable
	if remote.IsTimeout(err) && se.excusesTimeout(since) {
		se.link.pool.Breaker.OnInconclusive()
		se.retry.at = now.Add(se.retry.backoff.Next(se.link.opts.BackoffMax))
		return
	}
	state, reason, maxDelay := se.link.pool.OpenFailed(err, since, now)
	if name, _ := remote.ParseServerError(err.Error()); name != "ProducerBusy" || se.cursor.consumer == nil {
		se.busySince = time.Time{}
	} else if se.busySince.IsZero() {
		se.busySince = now
	} else if now.Sub(se.busySince) > busyKeepAlives*se.link.opts.KeepAlive {
		se.busySince = time.Time{}
		se.onNameConflict(now, "another client is connected with this device's producer name")
		return
	}
	se.backOff(now, maxDelay, state, reason)
}

const (
	// openRoundTrips is the number of requests with which the client opens a producer.
	openRoundTrips = 3
	// maxOpenTimeouts is how many timeouts in a row the receipts of other topics excuse. This topic may be on another cloud broker.
	maxOpenTimeouts = 2
)

// excusesTimeout reports whether a request that began at since has only waited behind sends, which is not an outage.
func (se *sender) excusesTimeout(since time.Time) bool {
	if se.link.window.Unconfirmed(math.MaxUint64) > 0 { // one batch can outlast the request
		since = since.Add(-2 * se.link.opts.ReceiptTimeout)
	}
	if se.link.pool.Breaker.NoReceiptSince(since) {
		return false
	}
	if !se.link.window.CongestedSince(since) {
		se.openTimeouts++
	}
	return se.openTimeouts <= maxOpenTimeouts
}

// busyKeepAlives is the number of keepalive intervals after which ProducerBusy cannot be caused by a
// dead connection of this device. The cloud closes a dead connection after two.
const busyKeepAlives = 6

// closeProducer closes the producer, if there is one. All unconfirmed sends are then in doubt.
func (se *sender) closeProducer() {
	if se.producer == nil {
		return
	}
	se.cursor.commit()
	se.budget.open.Store(false)
	se.budget.releaseOverdraft()
	if se.producer.Disconnected() {
		se.link.window.OnLoss(se.lastSend)
	}
	se.previous, se.producer = se.producer.Close(), nil
	se.link.window.Leave(se.mailbox.wakeups)
	se.planner.OnLost()
	se.budget.window.Reset()
	se.planner.Limits.MaxSingles = se.link.opts.BatchMessages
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
		reason, _ = se.link.pool.HintSince(pr.OpenedAt)
	}
	if reason == "" {
		reason = "the connection was closed"
	}
	maxDelay := se.link.opts.BackoffMax
	state := api.BackingOff
	if class == remote.ClassRefused || class == remote.ClassCredentials {
		maxDelay, state = se.link.opts.RefusedBackoffMax, api.Refused
	}
	if class == remote.ClassUnreachable && se.link.pool.Breaker.NoReceiptSince(pr.OpenedAt) {
		se.link.pool.Breaker.OnFailure(now, pr.OpenedAt, false, reason)
	}
	se.counters.Update(func(total *api.TopicCounters) { total.Reconnects++ })
	se.reconnects.Record(now)
	se.backOff(now, maxDelay, state, reason)
	se.retry.at = flow.Later(se.retry.at, now.Add(se.reconnects.Delay(now, se.link.opts.BackoffMax)))
}

// backOff sets the state and delays the next producer by an exponential backoff of up to maxDelay.
// If maxDelay is 0, only the circuit breaker delays it.
func (se *sender) backOff(now time.Time, maxDelay time.Duration, state api.State, reason string) {
	if maxDelay > 0 {
		se.retry.at = now.Add(se.retry.backoff.Next(maxDelay))
	}
	se.confirmed, se.timedOut = false, false
	se.reporter.setState(state, reason)
}

// postResult passes a result of the producer to the forwarder's goroutine.
func (se *sender) postResult(r remote.Result) {
	kind := sendCompleted
	if r.Disconnected {
		kind = producerLost
	}
	se.mailbox.post(event{kind: kind, producer: r.Producer, index: r.Index, before: r.Before, id: plan.MessageID(r.ID), err: r.Err})
}

// checkTimeouts closes the producer if a receipt is overdue, or if it holds an oversized buffer.
func (se *sender) checkTimeouts(now time.Time) {
	if se.producer == nil {
		return
	}
	if w := &se.planner.Window; w.InFlight > 0 && !se.planner.DeadLettering {
		se.watchdog.Start(flow.Later(se.watchdog.Since, se.link.window.LastAckBefore(w.Oldest().Msg.sendEnd)))
		if !now.Before(se.receiptDeadline(now)) {
			se.onReceiptTimeout(now)
			return
		}
	}
	if se.oversizedBuffer && se.planner.Window.InFlight == 0 {
		se.closeProducer()
		se.reporter.setState(api.Idle, "")
	}
}

// idleDeadline returns when to close a producer that has nothing to send.
func (se *sender) idleDeadline() time.Time { return se.lastUsed.Add(se.link.opts.IdleTimeout) }

// onReceiptTimeout closes a producer whose next receipt is overdue.
func (se *sender) onReceiptTimeout(now time.Time) {
	since := se.watchdog.Since
	se.watchdog.OnTimeout()
	se.link.pool.OnTimeout(since)
	se.fail(remote.ClassUnreachable, "no receipt for "+now.Sub(since).Round(time.Second).String(), now)
	se.timedOut = true
}

// receiptDeadline returns when to check the watchdog. To save work, it sums the bytes in flight
// only after the deadline for an empty send has passed.
func (se *sender) receiptDeadline(now time.Time) time.Time {
	o, w := &se.link.opts, &se.planner.Window
	if soonest := se.watchdog.Deadline(0); now.Before(soonest) || w.InFlight == 0 {
		return soonest
	}
	ahead := min(se.link.window.Unconfirmed(w.Oldest().Msg.sendEnd), o.BatchBytes) // a small send may follow a full batch
	return se.watchdog.Deadline(se.link.window.TransferTime(max(se.onWire(se.planner.HeadBytes()), ahead)))
}

// noteReceipts updates the watchdog, backoff, circuit breaker and shared window after receipts.
func (se *sender) noteReceipts(now time.Time) {
	if se.ackedBytes == 0 {
		return
	}
	se.watchdog.OnAck(now)
	se.ackedBytes, se.lastUsed = 0, now
	se.planner.Plan.LastContact = se.link.broker.Clock().Now()
	se.budget.releaseOverdraft()
	se.retry.backoff.Reset()
	se.noteSuccess()
	if se.producer != nil { // otherwise a failure has followed the receipts
		se.reporter.clearFailure(true)
	}
	se.link.pool.Breaker.OnReceipt(now)
	se.link.window.OnAck(se.lastAcked, now)
}

// noteSuccess is called for each receipt. The first one after the start or after a
// failure suggests that the cloud has recovered for other topics too.
func (se *sender) noteSuccess() {
	if se.confirmed {
		return
	}
	se.confirmed = true
	select {
	case se.link.succeeded <- struct{}{}:
	default:
	}
}

// Limits of a read-back.
const (
	readBackWindows     = 4 // limit on bytes of other producers' entries, in send windows
	readBackTimeouts    = 3 // duration, in receipt timeouts
	maxReadBackAttempts = 5 // failed attempts before the result counts as inconclusive
	maxReadBacks        = 8 // concurrent read-backs; each has a connection and takes about 7 round trips
)

// readBack starts a read-back. The producer stays open meanwhile: while it holds the producer name,
// no earlier connection can add entries under that name.
func (se *sender) readBack() {
	pr, q := se.producer, se.planner.Recovery.Query()
	q.MaxBytes = readBackWindows * flow.MaxGrowth * se.link.opts.WindowBytes
	if se.route.Provenance != route.ProvenanceNone {
		q.Incarnation = se.cursor.incarnation
	}
	q.OnOtherProducer = func(name string) {
		if !route.IsOwnProducer(se.link.opts.EdgeID, name) {
			se.reporter.othersWrite.Store(true)
		}
	}
	se.link.wg.Go(func() {
		se.mailbox.post(event{kind: readBackDone, producer: pr, readback: new(se.link.readBack(pr.ConnContext(), q))})
	})
}

// onReadBack applies the result of a read-back, or closes the producer to retry it.
func (se *sender) onReadBack(result *plan.ReadBackResult, now time.Time) {
	if se.producer.ConnectionLost() { // producerLost follows; this does not count as an attempt
		return
	}
	if result.Err != nil {
		result.Inconclusive = "failed to read the cloud topic: " + se.link.pool.Redact(result.Err.Error())
		se.readBackFailures++
		if se.readBackFailures < maxReadBackAttempts {
			se.fail(remote.ClassUnreachable, result.Inconclusive, now)
			return
		}
	}
	se.readBackFailures = 0
	log := se.logger().With("from", se.planner.Plan.Next, "to", se.planner.Recovery.UncertainEnd()-1, "found", len(result.Found))
	se.planner.Recovery.OnReadBack(result.Found, result.Inconclusive == "")
	se.planner.Plan.LastContact = se.link.broker.Clock().Now()
	if result.Inconclusive == "" {
		log.Info("read back the cloud topic; resending only the unconfirmed messages that are missing")
		return
	}
	log.Warn("read-back is inconclusive; unconfirmed messages are delivered at least once", "reason", result.Inconclusive)
}
