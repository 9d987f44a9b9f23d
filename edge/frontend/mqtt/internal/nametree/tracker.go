package nametree

import (
	"strings"
	"sync"
	"time"

	"github.com/google/btree"

	"wayside/edge/frontend/mqtt/api"
)

const (
	// recordBytes is the memory of a record and of its slot in a half-full tree node.
	recordBytes = 128
	// rateWindow is the least time over which the rate of an established name is averaged.
	rateWindow = 30 * time.Second
	// scanStep is the number of records that a query copies while it holds the lock.
	scanStep = 64
)

// mark is the time of a message, and the number of messages up to and including it.
type mark struct {
	at       time.Duration
	messages int64
}

// record is the state of one name.
type record struct {
	name         string
	value        []byte
	size         int32
	live         bool // the last message had QoS 0 and came from an MQTT client
	last         mark
	since, next  mark // the rate is measured from since, which next replaces after rateWindow
	older, newer *record
}

func (r *record) bytes() int64 { return int64(recordBytes + (len(r.name)+15)&^15 + cap(r.value)) }

func (r *record) traffic(now time.Duration) api.Traffic {
	t := api.Traffic{Messages: r.last.messages, AgeMillis: max(now-r.last.at, 0).Milliseconds()}
	if n := r.last.messages - r.since.messages; n > 0 {
		span := r.last.at - r.since.at
		overdue := max(now-r.last.at-span/time.Duration(n), 0)
		t.Rate = float64(n) / max(span+overdue, time.Second).Seconds()
	}
	return t
}

// Tracker holds the last value and the rate of recently used names. It is safe for concurrent use.
type Tracker struct {
	now func() time.Duration

	mu        sync.Mutex // a leaf lock, which a query holds for at most scanStep records
	tree      *btree.BTreeG[*record]
	probe     record // the search key, kept here to avoid an allocation
	ring      record // ring.newer is the least recently used record, and ring.older the most recently used
	bytes     int64
	limit     int64
	evicted   int64
	longNames bool
}

// New returns a tracker that uses up to limit bytes. now reads a monotonic clock.
func New(limit int64, now func() time.Duration) *Tracker {
	const degree = 16
	t := &Tracker{limit: limit, now: now, tree: btree.NewG(degree, func(a, b *record) bool { return a.name < b.name })}
	t.ring.older, t.ring.newer = &t.ring, &t.ring
	return t
}

// See records a message, and does not retain payload. live reports that the message is routed from memory, so that its
// mapping decides whether it is stored. See does not block, and allocates only for a new name or a longer value.
func (t *Tracker) See(name string, payload []byte, live bool) {
	now := t.now()
	t.mu.Lock()
	defer t.mu.Unlock()
	if len(name) > api.MaxListedName {
		t.longNames = true
		return
	}
	r := t.findLocked(name)
	if r == nil {
		r = &record{name: strings.Clone(name), since: mark{now, 1}, next: mark{now, 1}}
		t.tree.ReplaceOrInsert(r)
	} else {
		t.unlinkLocked(r)
	}
	value := payload[:min(len(payload), api.MaxListedValue)]
	if len(value) > cap(r.value) {
		r.value = nil // append would double the capacity
	}
	r.value, r.size, r.live = append(r.value[:0], value...), int32(len(payload)), live
	r.last = mark{now, r.last.messages + 1}
	if now-r.next.at >= rateWindow {
		r.since, r.next = r.next, r.last
	}
	r.older, r.newer = t.ring.older, &t.ring
	r.older.newer, t.ring.older = r, r
	t.bytes += r.bytes()
	t.evictLocked()
}

// Resize changes the limit, evicts the least recently used names above it, and returns the bytes in use.
func (t *Tracker) Resize(limit int64) int64 {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.limit = limit
	t.evictLocked()
	return t.bytes
}

func (t *Tracker) evictLocked() {
	for ; t.bytes > t.limit; t.evicted++ {
		t.tree.Delete(t.ring.newer)
		t.unlinkLocked(t.ring.newer)
	}
}

func (t *Tracker) findLocked(name string) *record {
	t.probe.name = name
	r, _ := t.tree.Get(&t.probe)
	t.probe.name = "" // name may be part of a large packet
	return r
}

func (t *Tracker) unlinkLocked(r *record) {
	r.older.newer, r.newer.older = r.newer, r.older
	t.bytes -= r.bytes()
}

// value returns a copy of the last value of a name and its whole size, or false if the name has no record.
func (t *Tracker) value(name string) (value []byte, size int, ok bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	r := t.findLocked(name)
	if r == nil {
		return nil, 0, false
	}
	return append([]byte{}, r.value...), int(r.size), true
}

func (t *Tracker) has(name string) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.findLocked(name) != nil
}

// each calls visit, without the lock, with a copy of each record whose name has a prefix. visit must not
// read the bytes of the value.
func (t *Tracker) each(prefix string, visit func(*record)) {
	step := make([]record, 0, scanStep)
	for from := prefix; ; from = step[scanStep-1].name + "\x00" {
		step = step[:0]
		t.mu.Lock()
		t.tree.AscendGreaterOrEqual(&record{name: from}, func(r *record) bool {
			if !strings.HasPrefix(r.name, prefix) {
				return false
			}
			step = append(step, *r)
			return len(step) < scanStep
		})
		t.mu.Unlock()
		for i := range step {
			visit(&step[i])
		}
		if len(step) < scanStep {
			return
		}
	}
}
