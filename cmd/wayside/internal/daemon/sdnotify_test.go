package daemon

import (
	"log/slog"
	"testing"
	"time"

	"wayside/cmd/wayside/internal/cmdtest"
	"wayside/edge"
)

// A store that hangs, or fails for good, gives no sign of life.
func TestWatchdogIsNotFedWhileTheStoreHangs(t *testing.T) {
	m := cmdtest.ListenNotifySocket(t, "4000")
	v := newSDNotifier(m.Env, slog.New(slog.DiscardHandler))
	defer func() { _ = v.conn.Close() }()
	pings := make(chan func(error))
	ended := make(chan struct{})
	go func() {
		defer close(ended)
		v.runWatchdog(t.Context(), func(done func(error)) { pings <- done })
	}()
	(<-pings)(nil)
	if got := m.Receive(cmdtest.Timeout); got != "WATCHDOG=1" {
		t.Fatalf("heard %q", got)
	}
	(<-pings)(edge.ErrStorage)
	hangs := <-pings
	if got := m.Receive(50 * time.Millisecond); got != "" {
		t.Errorf("heard %q of a store that hangs", got)
	}
	hangs(nil)
	if got := m.Receive(cmdtest.Timeout); got != "WATCHDOG=1" {
		t.Errorf("heard %q of one that gets on again", got)
	}
	go func() {
		for done := range pings {
			done(nil)
		}
	}()
	t.Cleanup(func() {
		<-ended
		close(pings)
	})
}
