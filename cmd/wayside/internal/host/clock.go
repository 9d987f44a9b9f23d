package host

import (
	"io/fs"
	"slices"
	"strconv"
	"strings"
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

// LacksHardwareTime reports whether the machine has had no source for the time at its boot. Its clock then resumes at a
// saved time, which looks plausible. sys is the file system at /sys, which a container shares with its host.
//
// A real-time clock without a battery, as in a Raspberry Pi 5, restarts in the past or cannot be read. A machine
// without any such clock is judged by whether it is a board with a device tree, because a small virtual machine
// gets the time from its host.
func LacksHardwareTime(sys fs.FS) bool {
	clocks, _ := fs.Glob(sys, "class/rtc/rtc*") // the pattern is valid
	if len(clocks) == 0 {
		_, err := fs.Lstat(sys, "devices/system/cpu/cpu0/of_node") // a container hides the target of this link
		return err == nil
	}

	return !slices.ContainsFunc(clocks, func(dir string) bool {
		text, _ := fs.ReadFile(sys, dir+"/since_epoch")
		seconds, err := strconv.ParseInt(strings.TrimSpace(string(text)), 10, 64)

		return err == nil && seconds >= EarliestTime().Unix()
	})
}

// ClockSynchronized reports whether a time service, such as NTP, has set the clock.
func ClockSynchronized() bool {
	var x unix.Timex
	_, err := unix.Adjtimex(&x)
	return err == nil && isSynchronized(&x)
}

// The errors in a unix.Timex are in microseconds.
const (
	// unknownError is the kernel's maximum error after a boot or a step, and nine hours after the last update.
	unknownError = 16_000_000
	// startError is both errors as NTPsec before 1.2.5 sets them at its start, in start_kern_loop. It means seconds.
	startError = 16
)

// isSynchronized judges by the maximum error, as timedatectl does. STA_UNSYNC says nothing: NTPsec can clear it before
// a server has answered, and chrony clears it only with rtcsync.
func isSynchronized(x *unix.Timex) bool {
	hasOnlyStarted := x.Esterror == startError && x.Offset == 0
	return x.Maxerror < unknownError && !hasOnlyStarted
}
