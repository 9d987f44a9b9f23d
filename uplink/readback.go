package uplink

import (
	"context"
	"strings"
	"time"

	"wayside/uplink/internal/flow"
	"wayside/uplink/internal/plan"
	"wayside/uplink/internal/remote"
)

// Limits of a read-back.
const (
	readWindows         = 4 // bytes of other producers' entries, in send windows
	readReceipts        = 3 // duration, in receipt timeouts
	maxReadBackAttempts = 5 // failed attempts before the result counts as inconclusive
	maxReadBacks        = 2 // at the same time; each has a connection and holds one entry
)

// ask reads the cloud topic. It blocks until it has a result or ctx ends.
func (u *Uplink) ask(ctx context.Context, q *plan.ReadbackQuery) plan.ReadbackResult {
	if q.Contested && q.Incarnation == "" {
		return plan.ReadbackResult{Inconclusive: "the route has provenance: none, so messages from a copy of this store cannot be recognized"}
	}
	select {
	case u.readBacks <- struct{}{}:
		defer func() { <-u.readBacks }()
	case <-ctx.Done():
		return plan.ReadbackResult{Err: ctx.Err()}
	}
	ctx, cancel := context.WithTimeout(ctx, readReceipts*u.opts.ReceiptTimeout)
	defer cancel()
	s := plan.NewScan(q, u.entries.Open)
	visit := func(at remote.MessageID, entry []byte) bool {
		return s.Visit(plan.MessageID{at.Ledger, at.Entry}, entry)
	}
	return s.Result(markDenied(u.pool.ReadTail(ctx, u.entries, q.Topic, remote.MessageID{Ledger: q.Start.Ledger, Entry: q.Start.Entry}, visit)))
}

// readBack starts a read-back. The session stays open meanwhile: while it holds the producer
// name, no earlier connection can add entries under that name.
func (se *sender) readBack() {
	s, q := se.producer, se.f.planner.Recovery.Query()
	q.MaxBytes = readWindows * flow.MaxGrowth * se.f.up.opts.WindowBytes
	if se.f.route.Provenance != ProvenanceNone {
		q.Incarnation = se.f.incarnation
	}
	se.f.up.wg.Go(func() {
		se.f.post(event{kind: readBackDone, producer: s, readback: new(se.f.up.ask(s.ConnContext(), q))})
	})
}

// OnReadBack applies the result of a read-back, or ends the session to retry it.
func (se *sender) onReadBack(a *plan.ReadbackResult, now time.Time) {
	if se.producer.ConnectionLost() { // producerLost follows; this does not count as an attempt
		return
	}
	if a.Err != nil {
		a.Inconclusive = "failed to read the cloud topic: " + se.f.up.pool.Redact(a.Err.Error())
		if se.readBackFailures++; se.readBackFailures < maxReadBackAttempts {
			se.fail(remote.ClassUnreachable, a.Inconclusive, now)
			return
		}
	}
	se.readBackFailures = 0
	log := se.f.up.opts.Logger.With("topic", se.f.name.String(), "route", se.f.route.Name,
		"from", se.f.planner.Plan.Next, "to", se.f.planner.Recovery.DoubtEnd()-1, "found", len(a.Found))
	se.f.planner.Recovery.OnReadBack(a.Found, a.Inconclusive == "")
	se.f.planner.Plan.LastContact = se.f.up.broker.Clock().Now()
	if a.Inconclusive == "" {
		log.Info("read back the cloud topic; resending only the unconfirmed messages that are missing")
		return
	}
	log.Warn("read-back is inconclusive; unconfirmed messages are delivered at least once", "reason", a.Inconclusive)
}

// markDenied replaces an authentication or authorization error by ErrReadDenied.
func markDenied(err error) error {
	if err != nil && (remote.Classify(err) == remote.ClassCredentials || strings.Contains(err.Error(), "AuthorizationError")) {
		return plan.ErrReadDenied
	}
	return err
}
