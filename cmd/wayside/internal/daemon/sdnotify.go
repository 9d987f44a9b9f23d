package daemon

import (
	"context"
	"log/slog"
	"net"
	"os"
	"strconv"
	"time"
)

// sdNotifier is a service manager that wants to know how this process is: systemd, by the protocol of
// sd_notify(3).
type sdNotifier struct {
	conn net.Conn
	log  *slog.Logger
	// watchdogTimeout is how long it waits for a sign of life before it kills and restarts, 0 for ever.
	watchdogTimeout time.Duration
}

// newSDNotifier is nil where there is none.
func newSDNotifier(env func(string) (string, bool), log *slog.Logger) *sdNotifier {
	name, _ := env("NOTIFY_SOCKET")
	if name == "" {
		return nil
	}
	conn, err := net.Dial("unixgram", name)
	if err != nil {
		log.Warn("the service manager cannot be told that the broker runs", "err", err)
		return nil
	}
	v := &sdNotifier{conn: conn, log: log}
	text, _ := env("WATCHDOG_USEC")
	if pid, _ := env("WATCHDOG_PID"); pid == "" || pid == strconv.Itoa(os.Getpid()) {
		micros, _ := strconv.ParseInt(text, 10, 64)
		v.watchdogTimeout = time.Duration(micros) * time.Microsecond
	}
	return v
}

func (v *sdNotifier) notify(state string) {
	if _, err := v.conn.Write([]byte(state)); err != nil {
		v.log.Warn("the service manager does not listen", "state", state, "err", err)
	}
}

// runWatchdog gives signs of life as long as pulse answers without an error.
func (v *sdNotifier) runWatchdog(ctx context.Context, ping func(done func(error))) {
	if v.watchdogTimeout <= 0 {
		return
	}
	pause := time.NewTicker(v.watchdogTimeout / 4)
	defer pause.Stop()
	result := make(chan error, 1)
	for {
		ping(func(err error) { result <- err })
		select {
		case err := <-result:
			if err == nil {
				v.notify("WATCHDOG=1")
			}
		case <-ctx.Done():
			return
		}
		select {
		case <-pause.C:
		case <-ctx.Done():
			return
		}
	}
}

// notifyReady tells the service manager, if there is one, that the broker serves, and from then on
// that its store gets on: one that hangs is restarted.
func (s *server) notifyReady() error {
	v := newSDNotifier(s.env, s.log)
	if v == nil {
		return nil
	}
	v.notify("READY=1")
	ctx, cancel := context.WithCancel(context.Background())
	ended := make(chan struct{})
	go func() {
		defer close(ended)
		v.runWatchdog(ctx, s.store.Pulse)
	}()
	s.push("service manager", func(context.Context) error {
		v.notify("STOPPING=1")
		cancel()
		<-ended
		return v.conn.Close()
	})
	return nil
}
