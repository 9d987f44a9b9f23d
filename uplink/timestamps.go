package uplink

import (
	"math"
	"time"

	"wayside/edge"
)

// blockedReason says why nothing goes over the link now: without the time no certificate of the
// cloud is valid, and messages would carry stamps that nobody can mend any more. "" lets
// everything go, also by a clock that nobody keeps right.
func (u *Uplink) blockedReason() string {
	if b := u.dataCap.Blocked(); b != nil {
		return b.Reason
	}
	if r := u.broker.Clock().Status(); r.Lost {
		return "waiting for time: " + r.Reason
	}
	return ""
}

// ClockChanged is ready for the broker's Options.OnClock: certificates and tokens that were refused by
// their dates may hold now, so somebody tries at once. Without an uplink, nil, nothing happens.
func (u *Uplink) ClockChanged() {
	if u != nil {
		u.pool.Breaker.RetryNow()
	}
}

// sameClockTolerance is how far the stamps of a publisher and of this broker may lie apart, in ms, to
// be of one clock.
const sameClockTolerance = 60_000

// publishTime is when an entry was published, ms since 1970. If that was told by this
// machine's clock, or one that is as wrong, it is mended as the broker's own stamp is.
func (u *Uplink) publishTime(h *entryRef) int64 {
	if apart := h.publishTime - h.receiveTime; apart > sameClockTolerance || apart < -sameClockTolerance {
		return h.publishTime
	}
	f := edge.EntryMetadata{ReceiveTime: h.receiveTime, ReceiveMono: h.receiveMono, Boot: h.boot}
	return h.publishTime + u.broker.Clock().ReceivedAt(&f) - h.receiveTime
}

// eventTime is a message's event time, or that of its publishing if it has none.
func (u *Uplink) eventTime(it *item) int64 {
	if it.Msg.eventTime != 0 {
		return clampTime(it.Msg.eventTime)
	}
	return clampTime(u.publishTime(it.Msg.entry))
}

// clampTime is the nearest time that the official client can tell, in ms since 1970: up to the year 2262. It counts in
// nanoseconds, and a message whose time of delivery is negative in those joins a batch, where others would overtake it.
func clampTime(ms int64) int64 { return min(max(ms, 0), math.MaxInt64/int64(time.Millisecond)) }
