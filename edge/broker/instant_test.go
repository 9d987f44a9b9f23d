package broker_test

import (
	"testing"
	"time"

	"wayside/edge/clock"
)

// How long something was ago goes by the machine's own time; over its restart by a clock that
// is right now, or it is not known.
func TestSince(t *testing.T) {
	c := newClockCase(t, &machine{boot: 1, wall: aDay})
	want := func(when string, i clock.Timestamp, d time.Duration, known bool) {
		t.Helper()
		if got, ok := c.k.broker.Clock().Since(i); ok != known || known && got != d {
			t.Errorf("%s: %v, %v", when, got, ok)
		}
	}
	then := c.k.broker.Clock().Now()
	c.m.pass(time.Hour)
	c.m.step(-24 * time.Hour)
	want("an hour later, the clock moved", then, time.Hour, true)
	want("never", clock.Timestamp{}, 0, false)
	c.m.step(24 * time.Hour)
	c.saved()
	c.reboot(&machine{boot: 2, wall: aDay.Add(8 * time.Hour)})
	want("after a restart", then, 0, false)
	c.m.synced = true
	want("after a restart, the time known", then, 8*time.Hour, true)
	want("in the future", clock.Timestamp{Wall: then.Wall + 1e9, Up: 1, Boot: 3}, 0, false)
}
