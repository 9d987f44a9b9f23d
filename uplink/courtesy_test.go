package uplink

import (
	"testing"
	"time"

	"golang.org/x/time/rate"
)

func TestDrainsGiveWayToPublishers(t *testing.T) {
	const mega = 1_000_000
	c, now := courtesy{limiter: rate.NewLimiter(rate.Inf, 1)}, time.Unix(0, 0)
	look := func(why string, passed, worked time.Duration, bytes int, published int64, want rate.Limit) {
		t.Helper()
		now, c.bytes = now.Add(passed), bytes
		if c.lookLocked(c.worked+worked, 2, c.published+published, now); c.limiter.Limit() != want {
			t.Fatalf("%s: %v bytes a second, want %v", why, c.limiter.Limit(), want)
		}
	}
	look("what came before the drain", time.Hour, time.Minute, 1000, 1000, rate.Inf)
	look("nobody publishes", courtesySpan, time.Second/8, 5*mega, 0, rate.Inf)
	look("a quarter of one core", courtesySpan, time.Second/8, 5*mega, 1, 10*mega)
	look("something else keeps the processor busy", courtesySpan, time.Second/8, 1000, 0, courtesyFloor)
	look("a large message has taken long", 10*courtesySpan, time.Second/8, 5*mega, 0, 10*mega)
	for range courtesyMemory/courtesySpan - 12 {
		look("a publisher comes back", courtesySpan, time.Second/4, 5*mega, 0, 5*mega)
	}
	look("it has not", courtesySpan, time.Second/4, 5*mega, 0, rate.Inf)
}

// However little the processor is said to allow, twice what comes to a topic goes, and all that a person's limit allows.
func TestGivingWayLetsTheBacklogShrink(t *testing.T) {
	r := newRig(t, func(*Options) {})
	r.publish("in-a", 0, 1)
	r.expect("out-a", 1)
	if err := r.up.Pause(t.Context(), ""); err != nil {
		t.Fatal(err)
	}
	r.publish("in-a", 1, 100)
	now := time.Now()
	up := &Uplink{broker: r.broker, limiter: rate.NewLimiter(rate.Inf, 1), courtesy: courtesy{limiter: rate.NewLimiter(1, 1), looked: now}}
	f := &forwarder{up: up, topic: r.topic("in-a"), draining: true}
	f.par = f.lead(0)
	waits := func(why string, index uint64, want bool) {
		t.Helper()
		if got := f.giveWay(index, 10, now) > 0; got != want {
			t.Fatalf("%s: waits is %v", why, got)
		}
	}
	waits("what was there", 9, true)
	r.publish("in-a", 100, 110)
	waits("two for each that came", 29, false)
	waits("one more", 30, true)
	f.draining = false
	waits("a trickle", 31, false)
	f.draining = true
	up.limiter.SetLimit(1 << 30)
	waits("a person's limit", 32, false)
}
