package uplink

import (
	"math"
	"time"

	"wayside/edge"
)

// timeless says why nothing goes over the link now: without the time no certificate of the
// cloud is valid, and messages would carry stamps that nobody can mend any more. "" lets
// everything go, also by a clock that nobody keeps right.
func (u *Uplink) timeless() string {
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
		u.link.Breaker.RetryNow()
	}
}

// sameClock is how far the stamps of a publisher and of this broker may lie apart, in ms, to
// be of one clock.
const sameClock = 60_000

// published is when an entry was published, ms since 1970. If that was told by this
// machine's clock, or one that is as wrong, it is mended as the broker's own stamp is.
func (u *Uplink) published(h *held) int64 {
	if apart := h.publish - h.receive; apart > sameClock || apart < -sameClock {
		return h.publish
	}
	f := edge.EntryMetadata{ReceiveTime: h.receive, ReceiveMono: h.mono, Boot: h.boot}
	return h.publish + u.broker.Clock().ReceivedAt(&f) - h.receive
}

// eventOf is a message's event time, or that of its publishing if it has none.
func (u *Uplink) eventOf(it *item) int64 {
	if it.msg.event != 0 {
		return tellable(it.msg.event)
	}
	return tellable(u.published(it.msg.held))
}

// tellable is the nearest time that the official client can tell, in ms since 1970: up to the year 2262. It counts in
// nanoseconds, and a message whose time of delivery is negative in those joins a batch, where others would overtake it.
func tellable(ms int64) int64 { return min(max(ms, 0), math.MaxInt64/int64(time.Millisecond)) }
