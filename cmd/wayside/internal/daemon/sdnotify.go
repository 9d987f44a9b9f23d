package daemon

import (
	"context"
	"log/slog"
	"net"
	"os"
	"strconv"
	"time"
)

// supervisor is a service manager that wants to know how this process is: systemd, by the protocol of
// sd_notify(3).
type supervisor struct {
	conn net.Conn
	log  *slog.Logger
	// patience is how long it waits for a sign of life before it kills and restarts, 0 for ever.
	patience time.Duration
}

// findSupervisor is nil where there is none.
func findSupervisor(env func(string) (string, bool), log *slog.Logger) *supervisor {
	name, _ := env("NOTIFY_SOCKET")
	if name == "" {
		return nil
	}
	conn, err := net.Dial("unixgram", name)
	if err != nil {
		log.Warn("the service manager cannot be told that the broker runs", "err", err)
		return nil
	}
	v := &supervisor{conn: conn, log: log}
	text, _ := env("WATCHDOG_USEC")
	if pid, _ := env("WATCHDOG_PID"); pid == "" || pid == strconv.Itoa(os.Getpid()) {
		micros, _ := strconv.ParseInt(text, 10, 64)
		v.patience = time.Duration(micros) * time.Microsecond
	}
	return v
}

func (v *supervisor) tell(state string) {
	if _, err := v.conn.Write([]byte(state)); err != nil {
		v.log.Warn("the service manager does not listen", "state", state, "err", err)
	}
}

// watch gives signs of life as long as pulse answers without an error.
func (v *supervisor) watch(ctx context.Context, pulse func(done func(error))) {
	if v.patience <= 0 {
		return
	}
	pause := time.NewTicker(v.patience / 4)
	defer pause.Stop()
	answer := make(chan error, 1)
	for {
		pulse(func(err error) { answer <- err })
		select {
		case err := <-answer:
			if err == nil {
				v.tell("WATCHDOG=1")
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

// reportReady tells the service manager, if there is one, that the broker serves, and from then on
// that its store gets on: one that hangs is restarted.
func (b *server) reportReady() error {
	v := findSupervisor(b.env, b.log)
	if v == nil {
		return nil
	}
	v.tell("READY=1")
	ctx, cancel := context.WithCancel(context.Background())
	ended := make(chan struct{})
	go func() {
		defer close(ended)
		v.watch(ctx, b.store.Pulse)
	}()
	b.push("service manager", func(context.Context) error {
		v.tell("STOPPING=1")
		cancel()
		<-ended
		return v.conn.Close()
	})
	return nil
}
