package host

import (
	"time"

	"golang.org/x/sys/unix"
)

// EarliestTime returns a time before this program was written. A clock that shows an earlier time
// is wrong.
func EarliestTime() time.Time { return time.Date(2026, time.November, 1, 0, 0, 0, 0, time.UTC) }

// SinceBoot returns the time since boot, including suspend, or 0 if it is unknown.
func SinceBoot() time.Duration {
	var ts unix.Timespec
	if err := unix.ClockGettime(unix.CLOCK_BOOTTIME, &ts); err != nil {
		return 0
	}

	return time.Duration(ts.Nano())
}

// ClockSynchronized reports whether the kernel considers the clock synchronized, for example by
// NTP.
func ClockSynchronized() bool {
	var x unix.Timex
	state, err := unix.Adjtimex(&x)
	return err == nil && state != unix.TIME_ERROR && x.Status&unix.STA_UNSYNC == 0
}
