package harness

import (
	"encoding/binary"
	"os"
	"path/filepath"
	"testing"
	"time"
)

// FakeClock controls the wall clock of the brokers that it starts. They run a binary whose time.Now
// adds an offset that it reads from a file; see scripts/e2e/soak/fakeclock.
type FakeClock struct {
	t    testing.TB
	file *os.File
}

// NewFakeClock returns a clock that shows the real time.
func NewFakeClock(t testing.TB) *FakeClock {
	t.Helper()
	f, err := os.Create(filepath.Join(t.TempDir(), "clock"))
	Must(t, err)
	t.Cleanup(func() { f.Close() })
	c := &FakeClock{t, f}
	c.Set(0)

	return c
}

// Set steps the clock to the real time plus offset, in whole seconds.
func (c *FakeClock) Set(offset time.Duration) {
	if _, err := c.file.WriteAt(binary.NativeEndian.AppendUint64(nil, uint64(offset/time.Second)), 0); err != nil {
		c.t.Error(err)
	}
}

// SetToEpoch steps the clock to 1970, as on a device that boots without a real-time clock.
func (c *FakeClock) SetToEpoch() { c.Set(time.Until(time.Unix(60, 0))) }

// StartBroker is like the function StartBroker, for a broker that uses this clock.
func (c *FakeClock) StartBroker(dir string, args ...string) *Broker {
	c.t.Helper()
	return StartBrokerWith(c.t, c.Config(dir, args...))
}

// Config returns the configuration of a broker that uses this clock.
func (c *FakeClock) Config(dir string, args ...string) Config {
	c.t.Helper()

	return Config{
		Command: []string{Env(c.t, "WAYSIDE_FAKECLOCK_BINARY")},
		Env:     []string{"WAYSIDE_CLOCK=" + c.file.Name()},
		Dir:     dir,
		Args:    args,
	}
}
