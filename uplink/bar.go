package uplink

import (
	"context"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"time"

	"wayside/edge"
	"wayside/edge/clock"
	"wayside/uplink/api"
)

// capConfig holds the dependencies of a controller.
type capConfig struct {
	// Store keeps the month's usage across restarts. It may be nil.
	Store edge.KV
	// Descriptors visits every open file descriptor of the process. If it is nil, nothing is counted.
	Descriptors func(visit func(fd int)) error
	Logger      *slog.Logger
	// Clock is the wall clock. Its location is that of the schedule.
	Clock func() time.Time
	// Headroom is how many bytes before the end of the cap the link is blocked.
	Headroom int64
	// MaxJitter bounds the random delay with which a blocked link is unblocked.
	MaxJitter time.Duration
	// OnBlock is called when the link becomes blocked or unblocked.
	OnBlock func(blocked bool)
	// OnAvailable is called when a refused reservation may succeed.
	OnAvailable func()
}

// capController enforces a data cap and a schedule. It is safe for concurrent use.
type capController struct {
	cfg        capConfig
	account    *account
	bar        atomic.Pointer[bar]
	clockState func() *clock.Monitor // from start on
	repriced   chan struct{}         // capacity one: the limits have changed
	judged     judgement             // belongs to the goroutine of watchTariff

	mu     sync.Mutex
	turned chan struct{} // closed when the link is blocked or unblocked
}

// newCapController validates limits and loads the month's usage from the store.
func newCapController(limits DataCap, cfg capConfig) (*capController, error) {
	t, err := limits.parse()
	if err != nil {
		return nil, err
	}
	c := &capController{cfg: cfg, repriced: make(chan struct{}, 1), turned: make(chan struct{})}
	if c.account, err = loadAccount(newMeter(cfg.Descriptors), cfg.Store, t); err != nil {
		return nil, err
	}
	c.account.rouse = cfg.OnAvailable
	return c, nil
}

// start begins to count, and decides whether the link is blocked. clockState reports whether the
// wall clock can be trusted.
func (c *capController) start(clockState func() *clock.Monitor) {
	c.clockState = clockState
	if err := c.account.meter.start(); err != nil {
		c.cfg.Logger.Warn("what connections send at their end is estimated for the budget, the kernel does not tell", "error", err)
	}
	c.judge()
}

// close saves the usage and stops counting.
func (c *capController) close() { c.account.close() }

// socketMeter returns the meter that connections must report to.
func (c *capController) socketMeter() *meter { return c.account.meter }

// reserve sets aside n bytes of the cap for a send. The caller must release them once the meter
// counts the send. A refusal is final if the rest of the month has less than n bytes.
func (c *capController) reserve(n int64) (ok, final bool) { return c.account.claim(n) }

// release returns bytes that reserve set aside.
func (c *capController) release(n int64) { c.account.giveBack(n) }

// blocked returns why the link must not be used now, or nil.
func (c *capController) blocked() *bar { return c.bar.Load() }

// setLimits replaces the limits, unless the new ones are invalid.
func (c *capController) setLimits(limits DataCap) error {
	t, err := limits.parse()
	if err != nil {
		return err
	}
	c.account.change(t)
	select {
	case c.repriced <- struct{}{}:
	default:
	}
	return nil
}

// bar is why nothing goes over the link for a while, though it could: the hours or the
// budget of the tariff.
type bar struct {
	since  time.Time // wall clock
	reason string
}

// The tariff is looked after this often; the closer the end of the budget, the more often.
const (
	calmLook  = time.Second
	eagerLook = 20 * time.Millisecond
)

// watchTariff bars and opens the link as the tariff says.
func (c *capController) watchTariff(ctx context.Context) {
	for {
		pause := c.judge()
		t := time.NewTimer(pause)
		if pause == 0 { // nothing is bounded
			t.Stop()
		}
		select {
		case <-t.C:
		case <-c.repriced:
		case <-ctx.Done():
		}
		t.Stop()
		if ctx.Err() != nil {
			return
		}
	}
}

// judge looks whether the link may be used, and returns when to look again, 0 for never.
func (c *capController) judge() time.Duration {
	now, clock := c.cfg.Clock(), c.clockState().Status()
	if clock.Trusted {
		c.account.turn(now)
	}
	err := c.account.meter.look()
	t, spent := c.account.state()
	_, ends := t.month(now)
	left := t.line() - spent - c.cfg.Headroom
	why := ""
	switch {
	case len(t.spans) > 0 && !clock.Trusted:
		why = "whether the link may be used at this hour is not known: " + clock.Reason
	case !t.open(now):
		why = fmt.Sprintf("the link may be used at %s: goes on %s", t.Schedule, moment(t.opens(now)))
	case t.Monthly > 0 && err != nil:
		why = "what goes over the link cannot be counted for its budget: " + err.Error()
	case t.Monthly > 0 && left <= 0:
		why = "the month's budget is used up: goes on " + moment(ends)
	}
	c.setBar(why)
	c.cfg.OnAvailable()
	if !t.bounds() {
		return 0
	}
	switch {
	case why != "": // at some time of its own: a whole fleet may begin at that hour
		return rand.N(c.cfg.MaxJitter) + time.Millisecond
	case t.Monthly == 0:
		return calmLook
	}
	speed := float64(spent-c.judged.spent) / time.Since(c.judged.at).Seconds()
	c.judged = judgement{spent, time.Now()}
	return min(max(time.Duration(float64(left)/4/max(speed, 1)*float64(time.Second)), eagerLook), calmLook)
}

// judgement is what was known at the last look at the tariff.
type judgement struct {
	spent int64
	at    time.Time
}

func moment(t time.Time) string { return t.Format("2006-01-02 15:04 MST") }

// setBar tells everybody when the link is barred, or open again; "" is open.
func (c *capController) setBar(why string) {
	old := c.bar.Load()
	switch {
	case old == nil && why == "", old != nil && old.reason == why:
		return
	case why == "":
		c.bar.Store(nil)
		c.cfg.Logger.Info("uplink goes on")
	case old != nil:
		c.bar.Store(&bar{old.since, why})
		return
	default:
		c.bar.Store(&bar{c.cfg.Clock(), why})
		c.cfg.Logger.Info("uplink waits", "reason", why)
	}
	c.mu.Lock()
	close(c.turned)
	c.turned = make(chan struct{})
	c.mu.Unlock()
	c.cfg.OnBlock(why != "")
}

// barTurns is closed when the link is barred, or open again.
func (c *capController) barTurns() <-chan struct{} {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.turned
}

// usualPrice is what a stored byte takes on the wire, before that is known.
const usualPrice = 1.1

// status reports the usage. sent and waiting are the bytes, as stored, that were sent and that are in the backlog.
func (c *capController) status(sent, waiting int64) api.DataCapStatus {
	_ = c.account.meter.look() // told of by judge
	t, spent := c.account.state()
	s := api.DataCapStatus{Wire: c.account.meter.shown(), Monthly: t.Monthly, Schedule: t.Schedule}
	if t.Monthly == 0 {
		return s
	}
	s.Spent = min(spent, t.Monthly)
	_, s.Ends = t.month(c.cfg.Clock())
	price := usualPrice
	if sent > MinDataCap {
		price = float64(s.Wire) / float64(sent)
	}
	s.Later = max(waiting-int64(float64(max(t.line()-spent, 0))/price), 0)
	return s
}
