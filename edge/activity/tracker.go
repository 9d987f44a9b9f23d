package activity

import (
	"encoding/binary"
	"hash/maphash"
	"maps"
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	"wayside/edge"
	"wayside/wire"
	"wayside/wire/pulsarpb"
)

// Limits of a Tracker.
const (
	MaxTopics = 2048 // further topics are not tracked until there is room
	MaxKeys   = 2048 // over all topics
	Minutes   = 30   // the length of Topic.PerMinute

	retention  = 7 * 24 * time.Hour // how long a key or topic without messages is kept
	protection = 24 * time.Hour     // how long a silent key or an idle topic is safe from eviction

	evictionSamples = 8 // keys among which the one to evict is chosen
)

// The budgets for inspection, in messages per second. Inspection delays the store's goroutine.
const (
	topicBudget = 5_000
	totalBudget = 20_000
	// firstEntryBudget replaces totalBudget for the first entry of a topic in each second, so that
	// busy topics do not hide quiet ones.
	firstEntryBudget = 100_000

	// Decompressing an entry costs decompressCost messages, and one more for each decompressBytes.
	decompressCost  = 50
	decompressBytes = 64
	maxDecompressed = 256 << 10 // bytes; larger entries are not decompressed
)

// Tracker records the activity of topics. It is safe for concurrent use, and never waits for I/O.
type Tracker struct {
	now  func() time.Duration
	seed maphash.Seed

	mu        sync.Mutex // leaf; guards the fields below
	topics    map[edge.TopicName]*topicRecord
	keys      []*keyRecord
	byHash    map[uint64]*keyRecord
	spent     spending
	lastSweep time.Duration
	batches   wire.BatchReader
}

// topicRecord is the state of one topic. Its times are readings of Tracker.now.
type topicRecord struct {
	salt         uint64 // distinguishes the hashes of its keys from those of other topics
	lastSeen     time.Duration
	lastSkip     time.Duration // when an entry was last not inspected; 0 if never
	lastEviction time.Duration // when a key was last evicted or not admitted; 0 if never
	spent        spending
	keys         int
	perMinute    [Minutes]uint32 // indexed by the minute modulo Minutes, up to that of lastSeen
	value        value
}

// spending is the part of a budget that was used in one second.
type spending struct{ second, used int64 }

func (s *spending) advance(now time.Duration) {
	if second := int64(now / time.Second); second != s.second {
		*s = spending{second: second}
	}
}

// Uptime returns a clock for NewTracker that counts from the call.
func Uptime() func() time.Duration {
	start := time.Now()
	return func() time.Duration { return time.Since(start) }
}

// NewTracker returns an empty Tracker. now returns a positive, monotonic time; see Uptime.
func NewTracker(now func() time.Duration) *Tracker {
	return &Tracker{now: now, seed: maphash.MakeSeed(), topics: map[edge.TopicName]*topicRecord{}, byHash: map[uint64]*keyRecord{}}
}

// Observe records a stored entry with the given number of messages. It does not retain data. If data
// is nil, the messages are only counted. Once its records exist, Observe allocates only to decompress.
func (tr *Tracker) Observe(name edge.TopicName, messages int32, data []byte) {
	tr.mu.Lock()
	defer tr.mu.Unlock()
	now := tr.nowLocked()
	t := tr.topics[name]
	if t == nil {
		if len(tr.topics) == MaxTopics {
			return
		}
		t = &topicRecord{salt: rand.Uint64(), lastSeen: now, value: value{size: -1, schema: -1}}
		tr.topics[name] = t
	}
	t.count(now, messages)
	t.spent.advance(now)
	tr.spent.advance(now)
	affordable := t.spent.used < topicBudget && tr.spent.used < totalBudget || t.spent.used == 0 && tr.spent.used < firstEntryBudget
	if !affordable || !tr.inspectLocked(t, now, data) {
		tr.skipLocked(t, now)
	}
}

// count adds messages to the current minute.
func (t *topicRecord) count(now time.Duration, messages int32) {
	minute := int64(now / time.Minute)
	for m := max(int64(t.lastSeen/time.Minute), minute-Minutes) + 1; m <= minute; m++ {
		t.perMinute[m%Minutes] = 0
	}
	t.perMinute[minute%Minutes] += uint32(messages)
	t.lastSeen = now
}

// inspectLocked records the keys and values of an entry. It reports whether it could read all keys.
func (tr *Tracker) inspectLocked(t *topicRecord, now time.Duration, data []byte) bool {
	var m wire.Message
	if data == nil || m.ParseStored(data) != nil || m.NumMessages > topicBudget {
		return false
	}
	cost, limit := int64(max(m.NumMessages, 1)), len(m.Payload)
	if m.Compression != pulsarpb.CompressionType_NONE {
		cost, limit = cost+decompressCost+int64(min(m.UncompressedSize, maxDecompressed)/decompressBytes), maxDecompressed
	}
	t.spent.used += cost
	tr.spent.used += cost
	schema := int64(-1)
	if len(m.SchemaVersion) == 8 {
		schema = int64(binary.BigEndian.Uint64(m.SchemaVersion))
	}
	record := func(key, payload []byte, readable bool) {
		t.value.set(payload, readable, schema)
		if k := tr.keyLocked(t, now, key); k != nil {
			k.see(now)
			k.value = t.value
		}
	}
	if !m.IsChunk() && tr.batches.Walk(&m, limit, func(key, payload []byte) { record(key, payload, true) }) == nil {
		return true
	}
	if m.Batch {
		t.value.set(nil, false, schema)
		return false
	}
	record(m.PartitionKey, nil, false)
	return true
}

// skipLocked notes that the keys of an entry are unknown. Keys that are silent already remain so
// until they are seen.
func (tr *Tracker) skipLocked(t *topicRecord, now time.Duration) {
	if now-t.lastSkip > minSilence {
		for _, k := range tr.keys {
			if k.topic == t {
				k.wasSilent = k.silent(now)
			}
		}
	}
	t.lastSkip = now
}

// keyLocked returns the record of a key, which it creates if necessary, or nil if there is no room.
func (tr *Tracker) keyLocked(t *topicRecord, now time.Duration, key []byte) *keyRecord {
	hash := maphash.Bytes(tr.seed, key) ^ t.salt
	k := tr.byHash[hash]
	if k != nil {
		return k
	}
	if len(tr.keys) < MaxKeys {
		k = new(keyRecord)
		tr.keys = append(tr.keys, k)
	} else {
		k = tr.evictLocked(now)
	}
	if k == nil {
		t.lastEviction = now
		return nil
	}
	*k = keyRecord{topic: t, hash: hash, firstSeen: now, lastReport: now, nameSize: int32(len(key))}
	copy(k.name[:], key)
	tr.byHash[hash] = k
	t.keys++
	return k
}

// evictLocked frees a record for reuse. It returns nil if it finds only protected keys.
func (tr *Tracker) evictLocked(now time.Duration) (victim *keyRecord) {
	for range evictionSamples {
		if k := tr.keys[rand.IntN(len(tr.keys))]; k.evictable(now) && (victim == nil || k.evictsBefore(victim)) {
			victim = k
		}
	}
	if victim != nil {
		delete(tr.byHash, victim.hash)
		victim.topic.keys--
		victim.topic.lastEviction = now
	}
	return victim
}

// nowLocked returns the current time. Once a minute, it first removes what has expired.
func (tr *Tracker) nowLocked() time.Duration {
	now := tr.now()
	if now-tr.lastSweep < time.Minute {
		return now
	}
	tr.lastSweep = now
	maxIdle := retention
	if len(tr.topics) == MaxTopics {
		maxIdle = protection
	}
	tr.removeKeysLocked(func(k *keyRecord) bool { return now-k.topic.lastSeen > maxIdle || now-k.lastSeen > retention })
	maps.DeleteFunc(tr.topics, func(_ edge.TopicName, t *topicRecord) bool { return now-t.lastSeen > maxIdle })
	return now
}

func (tr *Tracker) removeKeysLocked(remove func(*keyRecord) bool) (removed int) {
	tr.keys = slices.DeleteFunc(tr.keys, func(k *keyRecord) bool {
		if !remove(k) {
			return false
		}
		delete(tr.byHash, k.hash)
		k.topic.keys--
		removed++
		return true
	})
	return removed
}

// ForgetTopic removes all records of a deleted topic.
func (tr *Tracker) ForgetTopic(name edge.TopicName) {
	tr.mu.Lock()
	defer tr.mu.Unlock()
	if t := tr.topics[name]; t != nil {
		tr.removeKeysLocked(func(k *keyRecord) bool { return k.topic == t })
		delete(tr.topics, name)
	}
}

// ForgetSilent removes the silent keys of a topic and returns their number.
func (tr *Tracker) ForgetSilent(name edge.TopicName) int {
	tr.mu.Lock()
	defer tr.mu.Unlock()
	now, t := tr.nowLocked(), tr.topics[name]
	return tr.removeKeysLocked(func(k *keyRecord) bool { return k.topic == t && k.silent(now) })
}
