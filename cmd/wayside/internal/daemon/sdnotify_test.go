package daemon

import (
	"log/slog"
	"testing"
	"time"

	"wayside/cmd/wayside/internal/cmdtest"
	"wayside/edge"
)

// A store that hangs, or fails for good, gives no sign of life.
func TestWatchdogStarves(t *testing.T) {
	m := cmdtest.NewManager(t, "4000")
	v := findSupervisor(m.Lookup, slog.New(slog.DiscardHandler))
	defer func() { _ = v.conn.Close() }()
	pulses := make(chan func(error))
	ended := make(chan struct{})
	go func() {
		defer close(ended)
		v.watch(t.Context(), func(done func(error)) { pulses <- done })
	}()
	(<-pulses)(nil)
	if got := m.Hears(cmdtest.Timeout); got != "WATCHDOG=1" {
		t.Fatalf("heard %q", got)
	}
	(<-pulses)(edge.ErrStorage)
	hangs := <-pulses
	if got := m.Hears(50 * time.Millisecond); got != "" {
		t.Errorf("heard %q of a store that hangs", got)
	}
	hangs(nil)
	if got := m.Hears(cmdtest.Timeout); got != "WATCHDOG=1" {
		t.Errorf("heard %q of one that gets on again", got)
	}
	go func() {
		for done := range pulses {
			done(nil)
		}
	}()
	t.Cleanup(func() {
		<-ended
		close(pulses)
	})
}
