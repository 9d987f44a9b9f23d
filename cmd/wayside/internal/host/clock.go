package host

import (
	"time"

	"golang.org/x/sys/unix"
)

// EarliestTime had passed when this program was written.
func EarliestTime() time.Time { return time.Date(2026, time.November, 1, 0, 0, 0, 0, time.UTC) }

// SinceBoot is the time since the machine's start, sleep included.
func SinceBoot() time.Duration {
	var ts unix.Timespec
	if err := unix.ClockGettime(unix.CLOCK_BOOTTIME, &ts); err != nil {
		return 0
	}
	return time.Duration(ts.Nano())
}

// ClockSynchronized reports whether the kernel holds the clock for right, which is so after a
// time service has told it.
func ClockSynchronized() bool {
	var x unix.Timex
	state, err := unix.Adjtimex(&x)
	return err == nil && state != unix.TIME_ERROR && x.Status&unix.STA_UNSYNC == 0
}
