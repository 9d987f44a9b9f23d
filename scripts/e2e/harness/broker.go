package harness

import (
	"encoding/json"
	"fmt"
	"net/http"
	"os"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"wayside/uplink/api"
)

// Broker is a Process that belongs to a test. Its methods fail the test instead of returning errors.
type Broker struct {
	*Process
	t testing.TB
}

// StartBroker starts the binary under test on a data directory. It is killed when the test ends.
func StartBroker(t testing.TB, dir string, args ...string) *Broker {
	t.Helper()
	return StartBrokerWith(t, Config{Command: []string{Env(t, "WAYSIDE_BINARY")}, Dir: dir, Args: args})
}

// StartBrokerWith is like StartBroker, with a complete configuration.
func StartBrokerWith(t testing.TB, c Config) *Broker {
	t.Helper()
	p, err := Start(c)
	Must(t, err)
	t.Cleanup(p.Kill)

	return &Broker{p, t}
}

// Stop sends SIGTERM and checks that the broker exits with status 0.
func (b *Broker) Stop() {
	b.t.Helper()
	if err := b.Shutdown(syscall.SIGTERM); err != nil {
		b.t.Error(err)
	}
}

// WaitLog waits for a log line that contains all fragments, and returns it.
func (b *Broker) WaitLog(fragments ...string) (line string) {
	b.t.Helper()
	Eventually(b.t, fmt.Sprintf("a log line with %q", fragments), func() bool {
		line = FindLine(b.Log(), fragments...)
		return line != ""
	})

	return line
}

// LogLines returns the number of lines that the broker has logged.
func (b *Broker) LogLines() int { return strings.Count(b.Log(), "\n") }

// Series returns the values of all series of a metric.
func (b *Broker) Series(name string) (values []float64) {
	b.t.Helper()

	for line := range strings.Lines(b.Request(b.t, http.MethodGet, "/metrics", "")) {
		if strings.HasPrefix(line, name+"{") || strings.HasPrefix(line, name+" ") {
			value, err := strconv.ParseFloat(strings.TrimSpace(line[strings.LastIndexByte(line, ' '):]), 64)
			Must(b.t, err)
			values = append(values, value)
		}
	}

	return values
}

// Metric returns the value of the first series of a metric, which must exist.
func (b *Broker) Metric(name string) float64 {
	b.t.Helper()
	values := b.Series(name)
	if len(values) == 0 {
		b.t.Fatalf("metric %s is missing", name)
	}

	return values[0]
}

// MetricSum returns the sum of all series of a metric, or 0 if there are none.
func (b *Broker) MetricSum(name string) (sum float64) {
	b.t.Helper()

	for _, value := range b.Series(name) {
		sum += value
	}

	return sum
}

// StatusPath is the admin endpoint of the status report.
const StatusPath = "/admin/v2/wayside/status"

// FetchUplinkStatus requests the status report and returns its uplink section.
func (p *Process) FetchUplinkStatus() (api.Status, error) {
	var status struct{ Sections struct{ Uplink api.Status } }
	_, body, err := p.Do(http.MethodGet, StatusPath, "")
	if err == nil {
		err = json.Unmarshal([]byte(body), &status)
	}

	return status.Sections.Uplink, err
}

// UplinkStatus is like FetchUplinkStatus, but fails the test on errors.
func (b *Broker) UplinkStatus() api.Status {
	b.t.Helper()
	status, err := b.FetchUplinkStatus()
	Must(b.t, err)
	return status
}

// ReadProc returns a numeric field of a file in /proc/PID, for any process.
func ReadProc(pid int, file, field string) (value float64, err error) {
	text, err := os.ReadFile(fmt.Sprintf("/proc/%d/%s", pid, file))
	if err != nil {
		return 0, err
	}

	_, rest, _ := strings.Cut("\n"+string(text), "\n"+field+":")
	_, err = fmt.Sscan(rest, &value)

	return value, err
}

// ProcValue returns a numeric field of a file in /proc/PID, such as "write_bytes" of "io".
func (b *Broker) ProcValue(file, field string) float64 {
	b.t.Helper()
	value, err := ReadProc(b.PID, file, field)
	if err != nil {
		b.t.Fatalf("read %s from /proc/%d/%s: %v; log:\n%s", field, b.PID, file, err, b.logTail())
	}

	return value
}

// ReadCPUSeconds returns the user and system time of any process.
func ReadCPUSeconds(pid int) (float64, error) {
	const userTimeField, ticksPerSecond = 11, 100 // after the name; see proc_pid_stat(5)
	text, err := os.ReadFile(fmt.Sprintf("/proc/%d/stat", pid))
	if err != nil {
		return 0, err
	}

	var user, system float64
	fields := strings.Fields(string(text)[strings.LastIndexByte(string(text), ')')+1:])
	_, err = fmt.Sscan(strings.Join(fields[userTimeField:], " "), &user, &system)

	return (user + system) / ticksPerSecond, err
}

// CPUSeconds returns the broker's user and system time. Unlike a metric, it costs the broker no time and no memory.
func (b *Broker) CPUSeconds() float64 {
	b.t.Helper()
	seconds, err := ReadCPUSeconds(b.PID)
	Must(b.t, err)

	return seconds
}

// MemoryMiB returns the broker's resident anonymous memory.
func (b *Broker) MemoryMiB() float64 { return b.ProcValue("status", "RssAnon") / 1024 }

// PeakTotalMiB returns the peak of all the broker's resident memory, including its program and mapped files.
func (b *Broker) PeakTotalMiB() float64 { return b.ProcValue("status", "VmHWM") / 1024 }

// WatchMemory samples MemoryMiB until the broker exits. The returned function reports the peak so far.
func (b *Broker) WatchMemory() (peakMiB func() float64) {
	var mu sync.Mutex
	var peak float64
	go func() {
		for {
			kib, _ := ReadProc(b.PID, "status", "RssAnon") // 0 once the process has exited
			mu.Lock()
			peak = max(peak, kib/1024)
			mu.Unlock()

			select {
			case <-b.exited:
				return
			case <-time.After(5 * time.Millisecond):
			}
		}
	}()

	return func() float64 {
		mu.Lock()
		defer mu.Unlock()

		return peak
	}
}

// Descriptors returns the number of files and sockets that the broker has open.
func (b *Broker) Descriptors() int {
	b.t.Helper()
	open, err := os.ReadDir(fmt.Sprintf("/proc/%d/fd", b.PID))
	Must(b.t, err)
	return len(open)
}
