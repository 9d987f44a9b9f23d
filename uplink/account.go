package uplink

import (
	"fmt"
	"math"
	"strconv"
	"strings"
	"sync"
	"time"

	"wayside/edge"
)

// account keeps the budget of the month. What has gone over the link is what the kernel
// says, and until it says so the most that it may be: what is handed to the client counts
// from then on, and is taken off when the kernel's figures hold it.
//
// The store has a bound that lies ahead, raised in steps and synced before it is reached: a
// crash costs a step of the budget, never more than the budget.
type account struct {
	meter  *meter
	values edge.KV // nil keeps nothing
	rouse  func()  // more may be spent

	mu      sync.Mutex
	tariff  *tariff
	month   monthly
	last    monthly
	from    int64 // total of the meter that month.spent reaches to
	claimed int64 // by sends that are being decided
	bound   int64 // of month.spent, as stored
	saving  bool
	looked  time.Time
}

// monthly is what was spent in a month, by its number.
type monthly struct {
	number int
	spent  int64
}

// accountKey is where the sums are kept among the store's values.
const accountKey = "uplink/spent"

// What things cost on the wire at most, beside their bytes: a frame to the cloud with its
// receipt; to create a producer, and to let it go.
const (
	frameCost = 512
	seatCost  = 3 << 10
)

// priceOf is what messages of so many bytes cost at most, in so many frames.
func priceOf(bytes, frames int) int64 {
	return int64(bytes) + int64(bytes)/16 + int64(frames)*frameCost
}

func loadAccount(m *meter, values edge.KV, t *tariff) (*account, error) {
	a := &account{meter: m, values: values, tariff: t}
	if values == nil {
		return a, nil
	}
	err := values.ScanValues(accountKey, func(_ string, value []byte) bool {
		words := strings.Fields(string(value))
		var n [5]int64
		for i := range min(len(words), len(n)) {
			n[i], _ = strconv.ParseInt(words[i], 10, 64)
		}
		a.month = monthly{int(n[0]), n[1]}
		if len(words) >= len(n) && n[2] == int64(t.ResetDay) { // else the last one was of other months
			a.last = monthly{int(n[3]), n[4]}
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
func (a *account) step() int64 { return max(a.tariff.Monthly/1024, 64<<10) }

// line is what is spent at most. The rest is for what nobody can foresee: what TCP sends
// again, and the last words of connections.
func (t *tariff) line() int64 { return t.Monthly - t.Monthly/100 }

func (a *account) spentLocked() int64 { return a.month.spent + a.meter.most() - a.from }

// claim asks to spend so many bytes, which are to be given back once what made use of them is
// counted. A refusal is final if there is not so much left in this month.
func (a *account) claim(price int64) (granted, final bool) {
	a.mu.Lock()
	if a.tariff.Monthly == 0 {
		a.claimed += price
		a.mu.Unlock()
		return true, false
	}
	short := a.tariff.line()-a.spentLocked()-a.claimed < price
	if (short || a.meter.stale() > a.step()/2) && time.Since(a.looked) > sharpLook {
		a.looked = time.Now()
		_ = a.meter.look() // judge tells of errors
	}
	wanted := a.spentLocked() + a.claimed + price
	save := func() {}
	if final = wanted > a.tariff.line(); !final {
		save = a.raiseLocked(wanted)
		granted = wanted <= a.bound
	}
	if granted {
		a.claimed += price
	}
	a.mu.Unlock()
	save()
	return granted, final
}

// sharpLook is between looks at the kernel's figures while little is left, or much goes.
const sharpLook = 50 * time.Millisecond

func (a *account) giveBack(price int64) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.claimed -= price
}

// raiseLocked sees that the store's bound lies most of a step above what is wanted. What it
// returns is to be called without the lock.
func (a *account) raiseLocked(wanted int64) (save func()) {
	if a.values == nil {
		a.bound = math.MaxInt64
	}
	if a.saving || wanted+a.step()*5/8 <= a.bound || a.bound >= a.tariff.line() {
		return func() {}
	}
	return a.noteLocked(min(wanted+a.step(), a.tariff.line()))
}

func (a *account) noteLocked(bound int64) (save func()) {
	if a.values == nil {
		return func() {}
	}
	a.saving = true
	number := a.month.number
	value := fmt.Sprintln(number, bound, a.tariff.ResetDay, a.last.number, a.last.spent)
	return func() {
		a.values.PutValue(accountKey, []byte(value), func(err error) {
			a.mu.Lock()
			a.saving = false
			if err == nil && number == a.month.number {
				a.bound = bound
			}
			a.mu.Unlock()
			if err == nil { // also where the month has turned meanwhile: who waits has to ask for its bound
				a.rouse()
			}
		})
	}
}

// turn begins a new month when its time has come. Back to an earlier one it goes when the
// clock had been ahead: then all that went since counts.
func (a *account) turn(now time.Time) {
	a.mu.Lock()
	defer a.mu.Unlock()
	number, _ := a.tariff.month(now)
	if number == a.month.number {
		return
	}
	spent := a.month.spent + a.meter.counted() - a.from
	a.from = a.meter.counted()
	switch {
	case number > a.month.number:
		a.last, a.month = monthly{a.month.number, spent}, monthly{number: number}
	case a.last.number >= number:
		a.last, a.month = monthly{}, monthly{number, spent + a.last.spent}
	default:
		a.month = monthly{number, spent}
	}
	a.bound = 0
}

// state is the tariff and what was spent of it in this month, as the kernel has it.
func (a *account) state() (t *tariff, spent int64) {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.tariff, max(a.month.spent+a.meter.counted()-a.from, 0)
}

// change takes another tariff over.
func (a *account) change(t *tariff) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if t.ResetDay != a.tariff.ResetDay {
		a.last = monthly{}
	}
	a.tariff = t
}

// close notes the sum as it is, for the next life to go on from.
func (a *account) close() {
	_ = a.meter.look()
	a.mu.Lock()
	save := func() {}
	if a.tariff.Monthly > 0 && a.month.number > 0 {
		save = a.noteLocked(min(a.spentLocked(), a.tariff.Monthly))
	}
	a.mu.Unlock()
	save()
	a.meter.close()
}
