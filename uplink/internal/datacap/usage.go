package datacap

import (
	"fmt"
	"math"
	"strconv"
	"strings"
	"sync"
	"time"

	"wayside/edge"
)

// usage keeps the budget of the month. What has gone over the link is what the kernel
// says, and until it says so the most that it may be: what is handed to the client counts
// from then on, and is taken off when the kernel's figures hold it.
//
// The store has a bound that lies ahead, raised in steps and synced before it is reached: a
// crash costs a step of the budget, never more than the budget.
type usage struct {
	meter  *Meter
	store  edge.KV // nil keeps nothing
	notify func()  // more may be spent

	mu        sync.Mutex
	limits    *parsedLimits
	month     monthUsage
	previous  monthUsage
	meterBase int64 // total of the meter that month.spent reaches to
	reserved  int64 // by sends that are being decided
	bound     int64 // of month.spent, as stored
	saving    bool
	polledAt  time.Time
}

// monthUsage is what was spent in a month, by its number.
type monthUsage struct {
	number int
	spent  int64
}

// usageKey is where the sums are kept among the store's values.
const usageKey = "uplink/spent"

// What things cost on the wire at most, beside their bytes: a frame to the cloud with its
// receipt; to create a producer, and to let it go.
const (
	FrameCost    = 512
	ProducerCost = 3 << 10
)

// WireCost is what messages of so many bytes cost at most, in so many frames.
func WireCost(bytes, frames int) int64 {
	return int64(bytes) + int64(bytes)/16 + int64(frames)*FrameCost
}

func loadUsage(m *Meter, values edge.KV, t *parsedLimits) (*usage, error) {
	a := &usage{meter: m, store: values, limits: t}
	if values == nil {
		return a, nil
	}
	err := values.ScanValues(usageKey, func(_ string, value []byte) bool {
		words := strings.Fields(string(value))
		var n [5]int64
		for i := range min(len(words), len(n)) {
			n[i], _ = strconv.ParseInt(words[i], 10, 64)
		}
		a.month = monthUsage{int(n[0]), n[1]}
		if len(words) >= len(n) && n[2] == int64(t.ResetDay) { // else the last one was of other months
			a.previous = monthUsage{int(n[3]), n[4]}
		}
		return false
	})
	if err != nil {
		return nil, fmt.Errorf("read what was spent of the budget: %w", err)
	}
	a.bound = a.month.spent
	return a, nil
}

// step is by how much the stored bound is raised: some thousand writes a month at most, and
// never one for each batch.
func (a *usage) step() int64 { return max(a.limits.Monthly/1024, 64<<10) }

// limit is what is spent at most. The rest is for what nobody can foresee: what TCP sends
// again, and the last words of connections.
func (t *parsedLimits) limit() int64 { return t.Monthly - t.Monthly/100 }

func (a *usage) spentLocked() int64 { return a.month.spent + a.meter.upperBound() - a.meterBase }

// reserve asks to spend so many bytes, which are to be given back once what made use of them is
// counted. A refusal is final if there is not so much left in this month.
func (a *usage) reserve(price int64) (granted, final bool) {
	a.mu.Lock()
	if a.limits.Monthly == 0 {
		a.reserved += price
		a.mu.Unlock()
		return true, false
	}
	short := a.limits.limit()-a.spentLocked()-a.reserved < price
	if (short || a.meter.stale() > a.step()/2) && time.Since(a.polledAt) > minPollInterval {
		a.polledAt = time.Now()
		_ = a.meter.Poll() // judge tells of errors
	}
	wanted := a.spentLocked() + a.reserved + price
	save := func() {}
	if final = wanted > a.limits.limit(); !final {
		save = a.raiseLocked(wanted)
		granted = wanted <= a.bound
	}
	if granted {
		a.reserved += price
	}
	a.mu.Unlock()
	save()
	return granted, final
}

// minPollInterval is between looks at the kernel's figures while little is left, or much goes.
const minPollInterval = 50 * time.Millisecond

func (a *usage) release(price int64) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.reserved -= price
}

// raiseLocked sees that the store's bound lies most of a step above what is wanted. What it
// returns is to be called without the lock.
func (a *usage) raiseLocked(wanted int64) (save func()) {
	if a.store == nil {
		a.bound = math.MaxInt64
	}
	if a.saving || wanted+a.step()*5/8 <= a.bound || a.bound >= a.limits.limit() {
		return func() {}
	}
	return a.saveLocked(min(wanted+a.step(), a.limits.limit()))
}

func (a *usage) saveLocked(bound int64) (save func()) {
	if a.store == nil {
		return func() {}
	}
	a.saving = true
	number := a.month.number
	value := fmt.Sprintln(number, bound, a.limits.ResetDay, a.previous.number, a.previous.spent)
	return func() {
		a.store.PutValue(usageKey, []byte(value), func(err error) {
			a.mu.Lock()
			a.saving = false
			if err == nil && number == a.month.number {
				a.bound = bound
			}
			a.mu.Unlock()
			if err == nil { // also where the month has turned meanwhile: who waits has to ask for its bound
				a.notify()
			}
		})
	}
}

// rollOver begins a new month when its time has come. Back to an earlier one it goes when the
// clock had been ahead: then all that went since counts.
func (a *usage) rollOver(now time.Time) {
	a.mu.Lock()
	defer a.mu.Unlock()
	number, _ := a.limits.month(now)
	if number == a.month.number {
		return
	}
	spent := a.month.spent + a.meter.counted() - a.meterBase
	a.meterBase = a.meter.counted()
	switch {
	case number > a.month.number:
		a.previous, a.month = monthUsage{a.month.number, spent}, monthUsage{number: number}
	case a.previous.number >= number:
		a.previous, a.month = monthUsage{}, monthUsage{number, spent + a.previous.spent}
	default:
		a.month = monthUsage{number, spent}
	}
	a.bound = 0
}

// state is the tariff and what was spent of it in this month, as the kernel has it.
func (a *usage) state() (t *parsedLimits, spent int64) {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.limits, max(a.month.spent+a.meter.counted()-a.meterBase, 0)
}

// SetLimits takes another tariff over.
func (a *usage) setLimits(t *parsedLimits) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if t.ResetDay != a.limits.ResetDay {
		a.previous = monthUsage{}
	}
	a.limits = t
}

// close notes the sum as it is, for the next life to go on from.
func (a *usage) close() {
	_ = a.meter.Poll()
	a.mu.Lock()
	save := func() {}
	if a.limits.Monthly > 0 && a.month.number > 0 {
		save = a.saveLocked(min(a.spentLocked(), a.limits.Monthly))
	}
	a.mu.Unlock()
	save()
	a.meter.close()
}
