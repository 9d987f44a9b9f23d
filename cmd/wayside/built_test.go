package main

import (
	"context"
	"encoding/binary"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"wayside/cmd/wayside/internal/exit"
	"wayside/wire/wiretest"
)

// What the tests share that scripts/e2e/soak/run runs: the built program as a process of its own.

// provided is something that scripts/e2e/soak/run sets up. Without it the test is skipped.
func provided(t *testing.T, name string) string {
	t.Helper()
	value := os.Getenv(name)
	if value == "" {
		t.Skipf("%s is not set: scripts/e2e/soak/run or scripts/e2e/uplink/run runs this test", name)
	}
	return value
}

// measuring is for how long figures are taken. In the short form it is short, and figures
// that depend on time are not judged.
func measuring(t *testing.T, short time.Duration) (d time.Duration, judged bool) {
	t.Helper()
	text := os.Getenv("WAYSIDE_TIME")
	if text == "" {
		return short, false
	}
	d, err := time.ParseDuration(text)
	if err != nil {
		t.Fatal(err)
	}
	return d, true
}

// wayToCloud puts a proxy into one of the ways that the script has made.
func wayToCloud(t *testing.T) *wiretest.Proxy {
	target, listen, _ := strings.Cut(strings.Fields(provided(t, "WAYSIDE_PULSAR_SITES"))[0], "=")
	link, err := wiretest.StartProxy(wiretest.ProxyOptions{Target: target, Listen: listen, Raw: true})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { link.Close() })
	return link
}

// process is a broker whose use of the machine can be told from the test's.
type process struct {
	*testBroker
	pid int
}

// launch is serve with the built program.
func launch(t *testing.T, dir string, args ...string) *process {
	t.Helper()
	return launchAs(t, exec.Command(provided(t, "WAYSIDE_BINARY"), serving(dir, args...)...))
}

func launchAs(t *testing.T, cmd *exec.Cmd) *process {
	t.Helper()
	pid := make(chan int, 1)
	b := startBy(t, nil, func(ctx context.Context, m *Main) int {
		cmd.Stdout, cmd.Stderr = m.Stdout, m.Stderr
		cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
		if err := cmd.Start(); err != nil {
			fmt.Fprintln(m.Stderr, err)
			return exit.Failure
		}
		pid <- cmd.Process.Pid
		defer context.AfterFunc(ctx, func() { _ = cmd.Process.Kill() })()
		ended := make(chan error, 1)
		go func() { ended <- cmd.Wait() }()
		for {
			select {
			case s := <-m.Signals:
				_ = cmd.Process.Signal(s) // one that has ended is noticed below
			case <-ended:
				return cmd.ProcessState.ExitCode()
			}
		}
	}).ready()
	return &process{b, <-pid}
}

// counted is a number that the kernel tells of the process, in a file with a name before each.
func (p *process) counted(file, name string) float64 {
	p.t.Helper()
	text, err := os.ReadFile(fmt.Sprintf("/proc/%d/%s", p.pid, file))
	_, rest, _ := strings.Cut(string(text), "\n"+name+":")
	var n float64
	if _, bad := fmt.Sscan(rest, &n); err != nil || bad != nil {
		p.t.Fatalf("%s in %s: %v, %v; the broker said:\n%s", name, file, err, bad, p.stderr())
	}
	return n
}

// memory is its anonymous memory in MiB.
func (p *process) memory() float64 { return p.counted("status", "RssAnon") / 1024 }

// descriptors is how many files and sockets it has open.
func (p *process) descriptors() int {
	p.t.Helper()
	open, err := os.ReadDir(fmt.Sprintf("/proc/%d/fd", p.pid))
	if err != nil {
		p.t.Fatal(err)
	}
	return len(open)
}

// figure is metric as a number.
func (b *testBroker) figure(name string) float64 {
	b.t.Helper()
	n, err := strconv.ParseFloat(b.metric(name), 64)
	if err != nil {
		b.t.Fatal(err)
	}
	return n
}

// wallClock is that of the processes which it launches.
type wallClock struct {
	t    *testing.T
	file *os.File
}

func newWallClock(t *testing.T) *wallClock {
	t.Helper()
	f, err := os.Create(filepath.Join(t.TempDir(), "clock"))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { f.Close() })
	c := &wallClock{t, f}
	c.set(0)
	return c
}

// set puts it so far ahead of the machine's.
func (c *wallClock) set(ahead time.Duration) {
	if _, err := c.file.WriteAt(binary.NativeEndian.AppendUint64(nil, uint64(ahead/time.Second)), 0); err != nil {
		c.t.Error(err)
	}
}

// lose puts it where it is on a board without a battery.
func (c *wallClock) lose() { c.set(time.Until(time.Unix(60, 0))) }

func (c *wallClock) launch(dir string, args ...string) *process {
	c.t.Helper()
	cmd := exec.Command(provided(c.t, "WAYSIDE_MOVABLE"), serving(dir, args...)...)
	cmd.Env = append(os.Environ(), "WAYSIDE_CLOCK="+c.file.Name())
	return launchAs(c.t, cmd)
}
