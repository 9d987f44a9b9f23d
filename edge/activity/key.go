package activity

import (
	"slices"
	"time"
)

// The rules for silence.
const (
	// burst is the time within which the messages of a key count as one report.
	burst = 500 * time.Millisecond
	// A key is regular once it has reported at minIntervals similar intervals, over at least minObserved.
	minIntervals = 4
	minObserved  = 10 * time.Second
	// A regular key is silent after silentFactor of its longer intervals, and at least minSilence.
	silentFactor = 3
	minSilence   = 10 * time.Second
)

const (
	// MaxValueBytes is the number of bytes that are kept of a payload.
	MaxValueBytes = 128
	// MaxNameBytes is the length of the longest MQTT topic name that is tracked.
	MaxNameBytes = 1024
	// maxKeyBytes is the number of bytes that are kept of any other key. A hash of a longer key follows them.
	maxKeyBytes = 96

	// recordBytes is the memory of a keyRecord and of its slot in a half-full tree node.
	recordBytes = 208
	// rateWindow is the least time over which the rate of an established key is averaged.
	rateWindow = 30 * time.Second
)

// value is the start of a payload.
type value struct {
	data   []byte
	schema int32 // version, or -1
	size   int32 // the size of the whole payload; -1 if the payload cannot be read
}

func (v *value) set(payload []byte, readable bool, schema int32) {
	v.data = overwrite(v.data, payload[:min(len(payload), MaxValueBytes)])
	v.schema = schema
	v.size = -1
	if readable {
		v.size = int32(len(payload))
	}
}

// export copies the payload's start to buffer.
func (v *value) export(buffer []byte) Value {
	return Value{Prefix: append(buffer[:0], v.data...), Size: int(v.size), Schema: int64(v.schema)}
}

// overwrite copies data to buffer, or to a new slice if buffer is too small. Unlike append, it does not double the capacity.
func overwrite(buffer, data []byte) []byte {
	if len(data) > cap(buffer) {
		buffer = nil
	}
	return append(buffer[:0], data...)
}

// mark is the time of a message, and the number of messages up to and including it.
type mark struct {
	at       time.Duration
	messages int64
}

// keyRecord is the state of one key. Its times are readings of Tracker.now.
type keyRecord struct {
	scope        *scope
	name         []byte
	topic        *topicRecord // of the last message
	older, newer *keyRecord   // in Tracker.regular if regular is set, or else in scope.irregular
	value        value

	last        mark
	since, next mark // the rate is measured from since, which next replaces after rateWindow

	firstSeen    time.Duration
	lastReport   time.Duration // start of the last burst
	intervals    [8]uint32     // the times between the last reports, in milliseconds, newest first
	numIntervals uint8
	regular      bool // the key has a usual interval
	wasSilent    bool // the key was silent when an entry of its topic was skipped
	live         bool // see Message.Live
}

func (k *keyRecord) bytes() int64 { return int64(recordBytes + cap(k.name) + cap(k.value.data)) }

// see records a message. One that is an event says nothing about the next, so the key must become regular again.
func (k *keyRecord) see(now time.Duration, event bool) {
	k.last = mark{now, k.last.messages + 1}
	k.wasSilent = false
	if now-k.next.at >= rateWindow {
		k.since = k.next
		k.next = k.last
	}
	switch passed := now - k.lastReport; {
	case event:
		k.numIntervals = 0
		k.regular = false
	case passed >= burst:
		copy(k.intervals[1:], k.intervals[:])
		k.intervals[0] = uint32(min(passed, retention).Milliseconds())
		k.numIntervals = min(k.numIntervals+1, uint8(len(k.intervals)))
		k.lastReport = now
		k.regular = k.numIntervals >= minIntervals && now-k.firstSeen >= minObserved && k.hasSimilarIntervals()
	}
}

// hasSimilarIntervals tells a sensor with a schedule from a source of events, such as a door contact. Nearly all
// intervals must be close to their median. For a key that is regular already, half of them suffice.
func (k *keyRecord) hasSimilarIntervals() bool {
	median, _ := k.usualIntervals()
	var outliers uint8
	for _, millis := range k.intervals[:k.numIntervals] {
		if (time.Duration(millis)*time.Millisecond - median).Abs() > median/4+burst {
			outliers++
		}
	}
	if k.regular {
		return outliers <= k.numIntervals/2
	}
	return outliers <= k.numIntervals/6
}

// usualIntervals returns the median and the second longest of at least two intervals. The
// longest is ignored, because it may have been an outage.
func (k *keyRecord) usualIntervals() (median, long time.Duration) {
	sorted, n := k.intervals, k.numIntervals
	slices.Sort(sorted[:n])
	return time.Duration(sorted[n/2]) * time.Millisecond, time.Duration(sorted[n-2]) * time.Millisecond
}

func (k *keyRecord) silent(now time.Duration) bool {
	if k.wasSilent {
		return true
	}
	unseen := now - max(k.last.at, k.scope.lastSkip)
	if unseen <= minSilence || !k.regular {
		return false
	}
	_, long := k.usualIntervals()
	return unseen > silentFactor*long
}

// rate returns the recent messages per second. It falls once the next message is overdue.
func (k *keyRecord) rate(now time.Duration) float64 {
	n := k.last.messages - k.since.messages
	if n <= 0 {
		return 0
	}
	span := k.last.at - k.since.at
	overdue := max(now-k.last.at-span/time.Duration(n), 0)
	return float64(n) / max(span+overdue, time.Second).Seconds()
}

// keyList holds records in the order of their last use. The zero value is empty.
type keyList struct {
	oldest, newest *keyRecord
	size           int
}

func (l *keyList) push(k *keyRecord) {
	k.older = l.newest
	k.newer = nil
	if l.newest != nil {
		l.newest.newer = k
	} else {
		l.oldest = k
	}
	l.newest = k
	l.size++
}

func (l *keyList) remove(k *keyRecord) {
	if k.older != nil {
		k.older.newer = k.newer
	} else {
		l.oldest = k.newer
	}
	if k.newer != nil {
		k.newer.older = k.older
	} else {
		l.newest = k.older
	}
	l.size--
}
