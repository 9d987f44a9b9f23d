package harness

import (
	"bytes"
	"errors"
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"regexp"
	"slices"
	"sync"
	"syscall"
	"testing"
	"time"

	"wayside/wire/wiretest"
)

// Config describes how to start a broker.
type Config struct {
	Command []string // the binary, optionally preceded by a wrapper that executes it
	Env     []string // added to the environment
	Dir     string   // the data directory
	Args    []string // more arguments of "wayside serve"
	SDCard  bool     // adds the settings that "wayside init" writes on an SD card, except for clock.mode

	// The listen addresses as host:port. Empty selects a free loopback port.
	Addr, AdminAddr string
}

// CommandLine returns the program and all its arguments. The addresses must be set.
func (c Config) CommandLine() []string {
	serve := []string{"serve", "--data", c.Dir, "--listen", c.Addr, "--admin", c.AdminAddr, "--set", "log.format=json"}
	if c.SDCard {
		serve = append(serve, Set(
			"storage.commit_delay=100ms", "storage.keep_acked=8MiB", "mqtt.qos0_sync_interval=1s")...)
	}

	return slices.Concat(c.Command, serve, c.Args)
}

// BothWays runs test in two parallel subtests, for both values of Config.SDCard.
func BothWays(t *testing.T, test func(t *testing.T, sdCard bool)) {
	for name, sdCard := range map[string]bool{"no commit delay": false, "commit delay": true} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			test(t, sdCard)
		})
	}
}

// UseUpCommitBurst causes the syncs that the commit delay of Config.SDCard allows without a delay after a start.
// publish must store a message and wait for its acknowledgement, so that each call takes a sync of its own. The burst
// regains a sync in each commit delay that passes without one.
func UseUpCommitBurst(t *testing.T, publish func()) {
	t.Helper()

	const (
		burst       = 1000
		commitDelay = 100 * time.Millisecond
	)

	for began, syncs := time.Now(), 0; syncs < burst+int(time.Since(began)/commitDelay); syncs++ {
		if time.Since(began) > 2*time.Minute {
			t.Fatalf("the commit delay has slowed a waiting client to %d syncs in 2 minutes", syncs)
		}

		publish()
	}
}

// Set returns the flags that override the given "key=value" settings.
func Set(settings ...string) (args []string) {
	for _, setting := range settings {
		args = append(args, "--set", setting)
	}

	return args
}

// Process is a running "wayside serve". The kernel kills it if the caller's process dies.
type Process struct {
	Endpoint
	Config Config // with the addresses filled in; pass it to Start for a restart on the same ports
	PID    int

	cmd    *exec.Cmd
	output syncBuffer
	exited chan struct{}
	err    error // the result of cmd.Wait, valid after exited is closed
}

// Start starts a broker and waits until it is ready. The broker logs in JSON.
func Start(c Config) (*Process, error) {
	for _, addr := range []*string{&c.Addr, &c.AdminAddr} {
		if *addr == "" {
			*addr = FreeAddr()
		}
	}

	p := &Process{
		Endpoint: Endpoint{"pulsar://" + c.Addr, "http://" + c.AdminAddr},
		Config:   c,
		exited:   make(chan struct{}),
	}
	p.cmd = exec.Command(c.Command[0], c.CommandLine()[1:]...)
	p.cmd.Env = append(os.Environ(), c.Env...)
	p.cmd.Stdout = &p.output
	p.cmd.Stderr = &p.output
	p.cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	if err := p.cmd.Start(); err != nil {
		return nil, fmt.Errorf("start broker: %w", err)
	}

	p.PID = p.cmd.Process.Pid
	go func() {
		p.err = p.cmd.Wait()
		close(p.exited)
	}()
	if err := p.waitReady(); err != nil {
		p.Kill()
		return nil, fmt.Errorf("%w; log:\n%s", err, p.logTail())
	}

	return p, nil
}

func (p *Process) waitReady() error {
	storeIsFull := regexp.MustCompile("quota_exceeded|disk_full")
	for deadline := time.Now().Add(Timeout); time.Now().Before(deadline); {
		// A broker that starts with a full store serves clients, although /readyz answers 503.
		status, body, err := p.Do(http.MethodGet, "/readyz", "")
		if err == nil && (status == http.StatusOK || storeIsFull.MatchString(body)) {
			return nil
		}

		select {
		case <-p.exited:
			return fmt.Errorf("broker exited during startup (%v)", p.cmd.ProcessState)
		case <-time.After(10 * time.Millisecond):
		}
	}

	return fmt.Errorf("broker is not ready after %v", Timeout)
}

// Signal sends a signal to the broker.
func (p *Process) Signal(s os.Signal) error { return p.cmd.Process.Signal(s) }

// Kill sends SIGKILL and waits for the broker to exit. It does nothing if the broker has exited.
func (p *Process) Kill() {
	_ = p.cmd.Process.Kill()
	<-p.exited
}

// Shutdown sends a signal and waits for the broker to exit. It returns an error unless the broker
// exits with status 0 within Timeout.
func (p *Process) Shutdown(s os.Signal) error {
	kill := time.AfterFunc(Timeout, p.Kill)
	defer kill.Stop()

	err := p.Signal(s)
	<-p.exited
	if err = errors.Join(err, p.err); err != nil {
		return fmt.Errorf("stop broker: %w; log:\n%s", err, p.logTail())
	}

	return nil
}

// Log returns everything that the broker has printed so far.
func (p *Process) Log() string { return p.output.String() }

func (p *Process) logTail() string {
	log := p.Log()
	return log[max(0, len(log)-8<<10):]
}

// syncBuffer is a buffer that is safe for concurrent use.
type syncBuffer struct {
	mu  sync.Mutex
	buf bytes.Buffer
}

func (b *syncBuffer) Write(p []byte) (int, error) {
	b.mu.Lock()
	defer b.mu.Unlock()

	return b.buf.Write(p)
}

func (b *syncBuffer) String() string {
	b.mu.Lock()
	defer b.mu.Unlock()

	return b.buf.String()
}

// FreeAddr returns a loopback address that stays reserved until the process exits, as [wiretest.Reserve]
// describes. It panics if no port is free.
func FreeAddr() string {
	addr, _, err := wiretest.Reserve()
	if err != nil {
		panic(err)
	}

	return addr
}
