package clock

import (
	"encoding/binary"

	"wayside/edge"
	"wayside/edge/varint"
)

// sameClockTolerance is the largest difference from the receive time, in ms, at which a producer's time is assumed to
// come from the gateway's clock.
const sameClockTolerance = 60_000

// Origin says how the times in a message depend on the gateway's clock. The origin of a reading follows from its
// entry. A rule stores that of its input with each result, which is then corrected or marked like the reading.
type Origin struct {
	// Received is the arrival of the reading. Its wall clock includes the corrections that Correct has applied.
	Received Timestamp

	Dated bool // the event time is from that clock, and gets its corrections
	Fixed bool // the message has a time from that clock which is never changed, such as one in its payload
	Wrong bool // a correction has shown that fixed time to be off by more than a minute
}

// OriginOf returns the origin of a message that a client has published. It also returns its event time in Unix ms,
// which is the publish time if eventTime is 0.
func OriginOf(meta *edge.EntryMetadata, eventTime int64) (Origin, int64) {
	o := Origin{Received: meta.Received()}
	if eventTime != 0 {
		o.Fixed = o.IsWithin(eventTime, eventTime)
		return o, eventTime
	}

	o.Dated = o.IsWithin(meta.PublishTime, meta.PublishTime)

	return o, max(meta.PublishTime, 0)
}

// IsWithin reports whether the arrival lies in or near a period in Unix ms. The gateway's clock is then assumed to be
// the source of that period.
func (o *Origin) IsWithin(from, to int64) bool {
	return from <= o.Received.Wall+sameClockTolerance && to >= o.Received.Wall-sameClockTolerance
}

// Correct applies a result of Monitor.Correction to o, and returns what becomes of the message's event time.
func (o *Origin) Correct(correction, eventTime int64) int64 {
	o.Received.Wall += correction
	o.Wrong = o.Wrong || (o.Fixed && isLargeStep(correction))
	if o.Dated {
		return max(eventTime+correction, 0)
	}

	return eventTime
}

// EventTime returns the corrected event time of a message in Unix ms. unverified reports whether a time in the message
// can still be wrong.
func (m *Monitor) EventTime(o Origin, eventTime int64) (corrected int64, unverified bool) {
	// In this order, a verification between the two steps leaves no wrong time unmarked.
	unverified = (o.Dated || o.Fixed) && m.IsUnverified(o.Received)
	corrected = o.Correct(m.Correction(o.Received), eventTime)

	return corrected, unverified || o.Wrong
}

// Append appends the stored form of o: Dated, Fixed and Wrong, the wall clock and the uptime as signed varints, and
// then the boot ID as 8 bytes, little-endian.
func (o *Origin) Append(b []byte) []byte {
	b = appendFlag(appendFlag(appendFlag(b, o.Dated), o.Fixed), o.Wrong)
	b = binary.AppendVarint(b, o.Received.Wall)
	b = binary.AppendVarint(b, o.Received.Up)

	return binary.LittleEndian.AppendUint64(b, o.Received.Boot)
}

// ParseOrigin is the inverse of Origin.Append. It returns false if b is empty or malformed.
func ParseOrigin(b []byte) (Origin, bool) {
	d := varint.Decoder{Rest: b}
	o := Origin{Dated: d.Int() != 0, Fixed: d.Int() != 0, Wrong: d.Int() != 0}
	o.Received = Timestamp{Wall: d.Int(), Up: d.Int(), Boot: d.Fixed64()}

	return o, !d.Failed()
}
