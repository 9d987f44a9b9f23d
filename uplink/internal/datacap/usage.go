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

// usage tracks the month's traffic against the cap. A send counts with its worst-case cost from the
// moment it is passed to the client until the kernel's counters include it.
//
// The store holds an upper bound, which is raised in steps and synced before it is reached. A crash
// can therefore waste one step, but never exceed the cap.
type usage struct {
	meter  *Meter
	store  edge.KV // nil disables persistence
	notify func()  // called when the bound has been raised

	mu        sync.Mutex
	limits    *parsedLimits
	month     monthUsage
	previous  monthUsage
	meterBase int64 // meter total that month.spent already includes
	reserved  int64 // by sends that have not reached the meter yet
	bound     int64 // durable upper bound of the month's usage
	saving    bool
	polledAt  time.Time
}

// monthUsage is the traffic of one billing month.
type monthUsage struct {
	number int
	spent  int64
}

// usageKey is the store key of the usage.
const usageKey = "uplink/spent"

// Worst-case protocol overhead in bytes: FrameCost for one frame and its receipt, ProducerCost for
// opening and closing a producer.
const (
	FrameCost    = 512
	ProducerCost = 3 << 10
)

// WireCost returns the worst-case traffic for sending the given bytes in the given number of
// frames.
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
		if len(words) >= len(n) && n[2] == int64(t.ResetDay) { // a different reset day invalidates the previous month
			a.previous = monthUsage{int(n[3]), n[4]}
		}
		return false
	})
	if err != nil {
		return nil, fmt.Errorf("load data cap usage: %w", err)
	}
	a.bound = a.month.spent
	return a, nil
}

// step returns the increment of the stored bound, which limits store writes to a few thousand a month.
func (a *usage) step() int64 { return max(a.limits.Monthly/1024, 64<<10) }

// limit returns the usable part of the cap. The last 1% is left for retransmissions and connection
// shutdown.
func (t *parsedLimits) limit() int64 { return t.Monthly - t.Monthly/100 }

func (a *usage) spentLocked() int64 { return a.month.spent + a.meter.upperBound() - a.meterBase }

// reserve implements Controller.Reserve.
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
		_ = a.meter.Poll() // evaluate reports errors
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

// minPollInterval is the least time between polls by reserve, which polls near the cap and under
// heavy traffic.
const minPollInterval = 50 * time.Millisecond

func (a *usage) release(price int64) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.reserved -= price
}

// raiseLocked keeps the stored bound most of a step above wanted. The caller must call save after
// releasing the lock.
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
			if err == nil { // also after a rollover, so that waiters request the new month's bound
				a.notify()
			}
		})
	}
}

// rollOver switches to the billing month that contains now. If the clock was ahead and the month
// moves backward, all traffic since then counts toward the earlier month.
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

// state returns the limits and the month's measured traffic.
func (a *usage) state() (t *parsedLimits, spent int64) {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.limits, max(a.month.spent+a.meter.counted()-a.meterBase, 0)
}

func (a *usage) setLimits(t *parsedLimits) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if t.ResetDay != a.limits.ResetDay {
		a.previous = monthUsage{}
	}
	a.limits = t
}

// close saves the current usage in place of the upper bound, and stops the meter.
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
