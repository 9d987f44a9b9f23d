package uplink

import (
	"context"
	"errors"
	"slices"
	"sync"
	"time"

	"wayside/edge/async"
	"wayside/uplink/api"
)

// LinkMonitor holds a connection to the cloud while a local program watches the state of the link. Without it, an idle
// uplink has no connection, and notices an outage only at its next send. It is safe for concurrent use.
type LinkMonitor struct {
	shared  *resources
	records *RecordSender

	mu   sync.Mutex
	stop context.CancelFunc // nil while nothing watches
}

// Monitor returns the monitor of the link.
func (u *Uplink) Monitor() *LinkMonitor { return &u.monitor }

// SetWatched starts or stops the monitor. It does not block, and must be called after Uplink.Start.
func (m *LinkMonitor) SetWatched(watched bool) {
	m.mu.Lock()
	defer m.mu.Unlock()

	switch {
	case watched && m.stop == nil:
		ctx, stop := context.WithCancel(m.shared.run)
		m.stop = stop
		m.shared.wg.Go(func() { m.run(ctx) })
	case !watched && m.stop != nil:
		m.stop()
		m.stop = nil
	}
}

// run connects like a topic, so that the circuit breaker has the result and limits the attempts.
func (m *LinkMonitor) run(ctx context.Context) {
	for delay := time.Duration(0); async.Sleep(ctx, delay); {
		delay = m.shared.opts.BackoffMin
		if m.records.blocked() {
			continue
		}

		since := time.Now()
		if allowed, _, _ := m.shared.pool.Breaker.Allow(since); !allowed {
			continue
		}

		switch err := m.hold(ctx); {
		case ctx.Err() != nil: // the breaker lets another caller try after its timeout
		case err != nil:
			m.shared.pool.OpenFailed(err, since, time.Now())
		case time.Since(since) < m.shared.opts.StableAfter: // the cloud accepts connections and closes them
			delay = m.shared.opts.BackoffMax
		}
	}
}

// hold connects, and returns nil once that connection has ended or the link may no longer be used.
func (m *LinkMonitor) hold(ctx context.Context) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()

	brokers, err := m.shared.pool.OpenBrokerSet(ctx)
	if err != nil {
		return err
	}
	defer brokers.Close()

	m.shared.pool.Breaker.OnConnected()
	m.records.setReached(true)
	m.shared.wg.Go(func() {
		defer cancel()

		for async.Sleep(ctx, m.shared.opts.BackoffMin) && !m.records.blocked() {
		}
	})
	brokers.AwaitEnd()
	if ctx.Err() == nil {
		m.records.setReached(false)
	}

	return nil
}

// TryCredentials connects to the cloud with the current content of the credential files, and looks up the cloud topics
// that work now. If none does and the content is new, it must not lack the permission for all the others. It returns
// why either side has refused the other or the cloud has refused such a topic, or "". The error says why that is
// unknown. It blocks, and affects no other connection.
func (u *Uplink) TryCredentials(ctx context.Context, isNew bool) (refusal string, err error) {
	if reason := u.link.BlockedReason(); reason != "" {
		return "", errors.New(reason)
	}

	if u.pausedSince("") != nil {
		return "", errors.New("forwarding is " + pausedReason)
	}

	topics, others := u.topicsToTry()
	refusal, err = u.pool.TryCredentials(ctx, topics)
	if refusal != "" {
		u.refusedTest.Store(&topics)
	} else if err == nil {
		u.refusedTest.Store(nil)
	}

	if isLoginOnly := len(topics) == 0 && refusal == "" && err == nil; isLoginOnly && isNew && len(others) > 0 {
		return u.pool.TryAnyTopic(ctx, others)
	}

	return refusal, err
}

// topicsToTry returns the configured cloud topics that work now, and the others. A single topic that has never worked
// says nothing about new credentials. The topics of a refused test count as working, because those credentials may
// have stopped them since.
func (u *Uplink) topicsToTry() (topics, others []string) {
	refused := u.refusedTest.Load()
	add := func(topic string, works bool) {
		if works || (refused != nil && slices.Contains(*refused, topic)) {
			topics = append(topics, topic)
		} else {
			others = append(others, topic)
		}
	}

	for _, w := range u.downlinks.workers() {
		add(w.rule.Source.String(), w.Status().State == api.Connected)
	}

	for _, f := range u.forwarders() {
		add(f.Target.String(), f.TargetWorks())
	}

	if records := u.records.snapshot(); records != nil {
		add(records.To, records.Sent > 0 && records.Error == "")
	}

	slices.Sort(topics)
	slices.Sort(others)

	return slices.Compact(topics), slices.Compact(others)
}

// HasWorkingConnections reports whether the uplink or a downlink has reached the cloud at its latest attempt.
func (u *Uplink) HasWorkingConnections() bool {
	for _, w := range u.downlinks.workers() {
		if w.Status().State == api.Connected {
			return true
		}
	}

	return u.records.Connected()
}

// RenewCredentials moves the routes and downlinks to new connections, which log in with the current content of the
// credential files, and ends all backoffs. Sends in flight are confirmed first. It does not block, overrides no pause
// or limit, and must be called after Start.
func (u *Uplink) RenewCredentials() {
	u.pool.RenewCredentials()
	u.pool.Breaker.RetryNow()

	for _, f := range u.forwarders() {
		f.RetryNow()
	}

	for _, w := range u.downlinks.workers() {
		w.Reconnect()
	}

	u.records.retryNow()
	u.FlushGaps()
}
