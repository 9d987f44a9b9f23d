package uplink

import (
	"context"
	"sync/atomic"

	"golang.org/x/time/rate"

	"wayside/edge"
	"wayside/edge/broker"
	"wayside/uplink/api"
	"wayside/uplink/internal/datacap"
	"wayside/uplink/internal/flow"
	"wayside/uplink/internal/remote"
	"wayside/wire"
)

// link holds the resources that all forwarders share. It is safe for concurrent use.
type link struct {
	opts   Options
	broker *broker.Broker  // Start sets it
	run    context.Context // run is canceled when the uplink stops
	abort  context.Context // abort is canceled when Close stops waiting for receipts
	wg     *taskGroup

	pool      *remote.Pool
	entries   *remote.EntryReader // Start sets it
	readBacks chan struct{}       // a semaphore; see maxReadBacks
	window    *flow.Window        // Start sets it
	oversize  oversizeHistory
	slots     slotPool
	limiter   *rate.Limiter
	highShare *rate.Limiter // see highRateShare
	dataCap   *datacap.Controller

	unpacker    wire.BatchReader
	zstdEncoder func() (*wire.ZstdEncoder, error) // returns the one encoder, which it creates on first use

	succeeded chan struct{} // capacity one: a topic got its first receipt, or its first after a failure
	lastError atomic.Pointer[LastError]
}

func (l *link) stopping() bool { return l.run.Err() != nil }

// blockedReason returns why the link must not be used now, or "". Besides the data cap, a clock
// that is known to be wrong blocks it: certificates would not verify, and timestamps could not be
// corrected after sending. A clock that is merely unsynchronized does not.
func (l *link) blockedReason() string {
	if b := l.dataCap.Blocked(); b != nil {
		return b.Reason
	}

	if r := l.broker.Clock().Status(); r.Lost {
		return "waiting for time: " + r.Reason
	}

	return ""
}

// sameClockTolerance is the largest difference between publish and receive time, in milliseconds,
// at which the producer is assumed to share the broker's clock.
const sameClockTolerance = 60_000

// publishTime returns an entry's publish time in Unix milliseconds. If the producer's clock agreed
// with the broker's, it gets the same correction as the receive time.
func (l *link) publishTime(meta *edge.EntryMetadata) int64 {
	if skew := meta.PublishTime - meta.ReceiveTime; skew > sameClockTolerance || skew < -sameClockTolerance {
		return meta.PublishTime
	}

	return meta.PublishTime + l.broker.Clock().ReceivedAt(meta) - meta.ReceiveTime
}

// stateChanged records the last error, and calls Options.OnStateChange if a topic or downlink has
// entered or left a failure state.
func (l *link) stateChanged(state, old api.State, name, reason string, attrs ...any) {
	if state.Failing() && reason != "" {
		l.lastError.Store(&LastError{l.opts.Clock(), name, reason})
	}

	if state == old || (!state.Failing() && !old.Failing()) {
		return
	}

	l.opts.Logger.Debug("uplink state changed", append(attrs, "reason", reason, "state", string(state))...)
	if l.opts.OnStateChange != nil {
		l.opts.OnStateChange()
	}
}
