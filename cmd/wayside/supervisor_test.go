package main

import (
	"bytes"
	"errors"
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"syscall"
	"testing"
	"time"

	"wayside/cmd/wayside/internal/cmdtest"
	"wayside/edge"
)

// manager plays the service manager's end of sd_notify.
type manager struct {
	t    *testing.T
	conn *net.UnixConn
	env  map[string]string
}

func newManager(t *testing.T, patience string) *manager {
	t.Helper()
	name := filepath.Join(t.TempDir(), "notify")
	conn, err := net.ListenUnixgram("unixgram", &net.UnixAddr{Name: name, Net: "unixgram"})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = conn.Close() })
	return &manager{t, conn, map[string]string{"NOTIFY_SOCKET": name, "WATCHDOG_USEC": patience}}
}

func (m *manager) lookup(name string) (string, bool) {
	value, ok := m.env[name]
	return value, ok
}

// hears returns the next message, "" if none comes within the time.
func (m *manager) hears(within time.Duration) string {
	m.t.Helper()
	_ = m.conn.SetReadDeadline(time.Now().Add(within))
	b := make([]byte, 100)
	n, err := m.conn.Read(b)
	if err != nil && !errors.Is(err, os.ErrDeadlineExceeded) {
		m.t.Fatal(err)
	}
	return string(b[:n])
}

// The service manager hears of the broker's life, and of its end.
func TestServiceManager(t *testing.T) {
	m := newManager(t, "40000")
	b := start(t, m.lookup, "serve", "--data", filepath.Join(t.TempDir(), "data"), "--listen", "127.0.0.1:0", "--admin", "", "--set", "log.format=json")
	for _, want := range []string{"READY=1", "WATCHDOG=1", "WATCHDOG=1"} {
		if got := m.hears(cmdtest.Timeout); got != want {
			t.Fatalf("heard %q, want %s\n%s", got, want, b.stderr())
		}
	}
	b.signals <- syscall.SIGTERM
	b.wait()
	got := ""
	for got = m.hears(cmdtest.Timeout); got == "WATCHDOG=1"; got = m.hears(cmdtest.Timeout) {
	}
	if got != "STOPPING=1" {
		t.Errorf("heard %q at the end", got)
	}
}

// A store that hangs, or fails for good, gives no sign of life.
func TestWatchdogStarves(t *testing.T) {
	m := newManager(t, "4000")
	v := findSupervisor(m.lookup, slog.New(slog.DiscardHandler))
	defer func() { _ = v.conn.Close() }()
	pulses := make(chan func(error))
	ended := make(chan struct{})
	go func() {
		defer close(ended)
		v.watch(t.Context(), func(done func(error)) { pulses <- done })
	}()
	(<-pulses)(nil)
	if got := m.hears(cmdtest.Timeout); got != "WATCHDOG=1" {
		t.Fatalf("heard %q", got)
	}
	(<-pulses)(edge.ErrStorage)
	hangs := <-pulses
	if got := m.hears(50 * time.Millisecond); got != "" {
		t.Errorf("heard %q of a store that hangs", got)
	}
	hangs(nil)
	if got := m.hears(cmdtest.Timeout); got != "WATCHDOG=1" {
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

func TestJournalLines(t *testing.T) {
	f, err := os.Create(filepath.Join(t.TempDir(), "log"))
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = f.Close() }()
	var st syscall.Stat_t
	if err := syscall.Fstat(int(f.Fd()), &st); err != nil {
		t.Fatal(err)
	}
	for _, c := range []struct{ stream, want string }{
		{journalName(&st), "<4>msg=slow disk=sda\n"},
		{"1:1", " level=WARN msg=slow disk=sda\n"},
	} {
		if err := f.Truncate(0); err != nil {
			t.Fatal(err)
		}
		env := func(string) (string, bool) { return c.stream, true }
		newLogger(f, "text", &slog.LevelVar{}, env).Warn("slow", "disk", "sda")
		got, err := os.ReadFile(f.Name())
		if err != nil || !bytes.HasSuffix(got, []byte(c.want)) || c.want[0] == '<' && !bytes.Contains(got, []byte(c.want)) {
			t.Errorf("%s: got %q, want %q (%v)", c.stream, got, c.want, err)
		}
	}
}
