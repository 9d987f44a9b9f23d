package uplink

import (
	"math"
	"time"

	"wayside/edge"
)

// blockedReason returns why the link must not be used now, or "". Besides the data cap, a clock
// that is known to be wrong blocks it: certificates would not verify, and timestamps could not be
// corrected after sending. A clock that is merely unsynchronized does not.
func (u *Uplink) blockedReason() string {
	if b := u.dataCap.Blocked(); b != nil {
		return b.Reason
	}
	if r := u.broker.Clock().Status(); r.Lost {
		return "waiting for time: " + r.Reason
	}
	return ""
}

// ClockChanged is the callback for broker.Options.OnClockStep. It reconnects at once, because
// certificates and tokens that failed their date check may be valid now. u may be nil.
func (u *Uplink) ClockChanged() {
	if u != nil {
		u.pool.Breaker.RetryNow()
	}
}

// sameClockTolerance is the largest difference between publish and receive time, in milliseconds,
// at which the producer is assumed to share the broker's clock.
const sameClockTolerance = 60_000

// publishTime returns an entry's publish time in Unix milliseconds. If the producer's clock agreed
// with the broker's, it gets the same correction as the receive time.
func (u *Uplink) publishTime(ref *entryRef) int64 {
	if skew := ref.publishTime - ref.receiveTime; skew > sameClockTolerance || skew < -sameClockTolerance {
		return ref.publishTime
	}
	return ref.publishTime + u.receiveTime(ref) - ref.receiveTime
}

// receiveTime returns an entry's corrected receive time in Unix milliseconds.
func (u *Uplink) receiveTime(ref *entryRef) int64 {
	return u.broker.Clock().ReceivedAt(&edge.EntryMetadata{ReceiveTime: ref.receiveTime, ReceiveMono: ref.receiveMono, Boot: ref.boot})
}

// eventTime returns a message's event time in Unix milliseconds, or its publish time if it has
// none.
func (u *Uplink) eventTime(it *item) int64 {
	if it.Msg.eventTime != 0 {
		return clampTime(it.Msg.eventTime)
	}
	return clampTime(u.publishTime(it.Msg.entry))
}

// clampTime limits Unix milliseconds to the years 1970 to 2262, which the official client can
// represent in nanoseconds. A delivery time that overflows would make the client batch the message,
// and later messages would overtake it.
func clampTime(ms int64) int64 { return min(max(ms, 0), math.MaxInt64/int64(time.Millisecond)) }
