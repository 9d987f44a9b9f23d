package activity

import (
	"slices"
	"time"
)

// The rules for silence.
const (
	// burst is the time within which the messages of a key count as one report.
	burst = 500 * time.Millisecond
	// A key is regular once it has reported at minIntervals intervals, over at least minObserved.
	minIntervals = 4
	minObserved  = 10 * time.Second
	// A regular key is silent after silentFactor of its longer intervals, and at least minSilence.
	silentFactor = 3
	minSilence   = 10 * time.Second
)

// The number of bytes that are kept of a key and of a payload.
const (
	maxKeyBytes   = 96
	maxValueBytes = 128
)

// value is the start of a payload.
type value struct {
	schema int64 // version, or -1
	size   int32 // the size of the whole payload; -1 if the payload cannot be read
	data   [maxValueBytes]byte
}

func (v *value) set(payload []byte, readable bool, schema int64) {
	v.schema, v.size = schema, -1
	if readable {
		v.size = int32(len(payload))
		copy(v.data[:], payload)
	}
}

func (v *value) export() Value {
	if v.size < 0 {
		return Value{Size: -1, Schema: v.schema}
	}
	return Value{Prefix: slices.Clone(v.data[:min(v.size, maxValueBytes)]), Size: int(v.size), Schema: v.schema}
}

// keyRecord is the state of one key of one topic. Its times are readings of Tracker.now.
type keyRecord struct {
	topic *topicRecord
	hash  uint64 // the hash of the topic and the whole key

	firstSeen, lastSeen time.Duration
	lastReport          time.Duration // start of the last burst
	messages            int64
	intervals           [8]uint32 // the times between the last reports, in milliseconds, newest first
	numIntervals        uint8
	wasSilent           bool // the key was silent when an entry of its topic was skipped

	nameSize int32 // the length of the whole key
	name     [maxKeyBytes]byte
	value    value
}

// see records a message.
func (k *keyRecord) see(now time.Duration) {
	if passed := now - k.lastReport; passed >= burst {
		copy(k.intervals[1:], k.intervals[:])
		k.intervals[0] = uint32(min(passed, retention).Milliseconds())
		k.numIntervals = min(k.numIntervals+1, uint8(len(k.intervals)))
		k.lastReport = now
	}
	k.lastSeen, k.wasSilent = now, false
	k.messages++
}

func (k *keyRecord) regular() bool {
	return k.numIntervals >= minIntervals && k.lastSeen-k.firstSeen >= minObserved
}

// usualIntervals returns the median and the second longest of a regular key's intervals. The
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
	unseen := now - max(k.lastSeen, k.topic.lastSkip)
	if unseen <= minSilence || !k.regular() {
		return false
	}
	_, long := k.usualIntervals()
	return unseen > silentFactor*long
}

// evictable reports whether a new key may replace k. A plain LRU policy would evict the silent keys
// first, so regular keys are protected.
func (k *keyRecord) evictable(now time.Duration) bool {
	return !k.regular() || now-k.lastSeen > protection && k.silent(now)
}

// evictsBefore reports whether k is a better key to evict than other. The order prevents a topic
// with unique keys, such as order IDs, from displacing the sensors of any topic.
func (k *keyRecord) evictsBefore(other *keyRecord) bool {
	switch {
	case k.regular() != other.regular():
		return other.regular()
	case k.topic.keys != other.topic.keys:
		return k.topic.keys > other.topic.keys
	case k.numIntervals != other.numIntervals:
		return k.numIntervals < other.numIntervals
	}
	return k.lastSeen < other.lastSeen
}
