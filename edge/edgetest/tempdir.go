package edgetest

import (
	"flag"
	"os"

	"golang.org/x/sys/unix"
)

// PreferMemoryForTempFiles makes t.TempDir use /dev/shm, where a sync does not wait for a device. That makes the
// tests of a real store several times faster. Call it in TestMain. It does nothing for benchmarks, if TMPDIR is
// set, or if /dev/shm is small.
func PreferMemoryForTempFiles() {
	const dir, minFree = "/dev/shm", 4 << 30
	flag.Parse()
	if os.Getenv("TMPDIR") != "" || flag.Lookup("test.bench").Value.String() != "" {
		return
	}

	var fs unix.Statfs_t
	if unix.Statfs(dir, &fs) == nil && unix.Access(dir, unix.W_OK) == nil && fs.Bavail*uint64(fs.Bsize) >= minFree {
		os.Setenv("TMPDIR", dir)
	}
}
