package doctor

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"wayside/cmd/wayside/internal/exit"
	"wayside/cmd/wayside/internal/host"
	"wayside/cmd/wayside/internal/units"
)

// checkDataDir looks at where the store is, or will be.
func (d *doctor) checkDataDir(ctx context.Context) {
	dir, err := d.DataDir()
	if err != nil {
		d.report(Fail, "data directory", err.Error(), "")
		return
	}
	at := dir.Path
	if !dir.Exists {
		at = filepath.Dir(dir.Path)
	}
	d.report(OK, "data directory", fmt.Sprintf("%s on %s", dir.Path, dir.FileSystem), "")
	for _, w := range dir.Warnings() {
		d.report(Fail, "data directory", w, "name another with storage.path")
	}
	d.checkMount(at, &dir)
	d.checkSpace(&dir)
	d.checkSyncLatency(ctx, at, &dir)
}

// isUnsafeFileSystem are file systems that do not keep what a store relies on: rights, atomic renames,
// or syncs that reach the disk.
func isUnsafeFileSystem(name string) bool {
	return slices.Contains([]string{"vfat", "nfs", "fuse", "9p"}, name)
}

// checkMount looks at how the file system is mounted.
func (d *doctor) checkMount(at string, dir *host.DataDir) {
	if isUnsafeFileSystem(dir.FileSystem) {
		d.report(Warn, "file system", dir.FileSystem+" does not promise that what was synced is there after a power cut", "use ext4 or f2fs")
	}
	text, err := os.ReadFile("/proc/self/mountinfo")
	var st unix.Stat_t
	if err == nil {
		err = unix.Stat(at, &st)
	}
	if err != nil {
		d.report(Note, "mount", "cannot be looked at: "+err.Error(), "")
		return
	}
	options := mountOptions(string(text), fmt.Sprintf("%d:%d", unix.Major(uint64(st.Dev)), unix.Minor(uint64(st.Dev))))
	switch {
	case slices.Contains(options, "ro"):
		d.report(Fail, "mount", "read-only", "mount it writable; if the kernel did that after an error, the card is failing")
	case slices.Contains(options, "nobarrier") || slices.Contains(options, "barrier=0"):
		d.report(Fail, "mount", "without barriers: a power cut loses what was confirmed", "mount it without nobarrier")
	default:
		d.report(OK, "mount", strings.Join(options, ","), "")
	}
}

// mountOptions finds a device in the kernel's list of mounts, whose lines read "36 35 98:0
// /root /mountpoint rw,noatime - ext4 /dev/root rw,errors=continue".
func mountOptions(mounts, device string) []string {
	for line := range strings.Lines(mounts) {
		head, tail, _ := strings.Cut(line, " - ")
		fields, end := strings.Fields(head), strings.Fields(tail)
		if len(fields) > 5 && fields[2] == device && len(end) > 0 {
			return slices.Compact(strings.Split(fields[5]+","+end[len(end)-1], ","))
		}
	}
	return nil
}

// directorySize returns the bytes of the files in a directory, as far as they can be read.
func directorySize(path string) (size int64) {
	names, _ := os.ReadDir(path)
	for _, e := range names {
		if info, err := e.Info(); err == nil {
			size += info.Size()
		}
	}
	return size
}

// checkSpace sets what is free against what the store may take.
func (d *doctor) checkSpace(dir *host.DataDir) {
	limit := d.FileLimit()
	taken := directorySize(dir.Path)
	text := fmt.Sprintf("%s free of %s; the store has %s and may take %s", units.HumanBytes(dir.Free), units.HumanBytes(dir.Capacity), units.HumanBytes(taken), units.HumanBytes(limit))
	switch {
	case dir.Free+taken < d.Storage.Quota:
		d.report(Warn, "space", text, "lower storage.quota to what is there, or make room: publishers wait when the disk is full")
	case dir.Free+taken < limit:
		d.report(Note, "space", text, "set storage.file_limit to what is there")
	default:
		d.report(OK, "space", text, "")
	}
}

// Bounds of what a sync takes.
const (
	slowSync         = 100 * time.Millisecond // slower is no pleasure
	minPlausibleSync = 15 * time.Microsecond  // faster is none: nothing of flash or disk is
	probeSyncs       = 64
	probePageSize    = 4096
)

// checkSyncLatency writes as the journal does: over a file that was written through, each page
// synced; and as an appending log would, for the difference.
func (d *doctor) checkSyncLatency(ctx context.Context, at string, dir *host.DataDir) {
	overwrite, err := measureSyncs(ctx, at, true)
	var appends []time.Duration
	if err == nil {
		appends, err = measureSyncs(ctx, at, false)
	}
	if err != nil {
		d.report(Fail, "sync", "a file cannot be written and synced in "+at+": "+exit.NetCause(err).Error(), "see whether the disk is full or failing")
		return
	}
	median, worst := overwrite[len(overwrite)/2], overwrite[len(overwrite)-1]
	text := fmt.Sprintf("a page in %v, %v at worst", median.Round(time.Microsecond), worst.Round(time.Microsecond))
	switch {
	case median < minPlausibleSync && !dir.Volatile:
		d.report(Warn, "sync", text+": no disk is so fast, what is confirmed may not be on it", "see whether the device or its virtual machine honours flushes")
	case worst > slowSync:
		d.report(Warn, "sync", text, "publishers wait as long; a better card helps, or storage.commit_delay for its life")
	default:
		d.report(OK, "sync", text, "")
	}
	if appended := appends[len(appends)/2]; median*11/10 < appended {
		d.report(OK, "recycling", fmt.Sprintf("pays here: a new page at a file's end takes %v", appended.Round(time.Microsecond)), "")
	} else {
		d.report(Note, "recycling", fmt.Sprintf("does not pay here: a new page at a file's end takes %v; all works the same", appended.Round(time.Microsecond)), "")
	}
}

// measureSyncs measures syncs, the shortest first.
func measureSyncs(ctx context.Context, at string, overwrite bool) (latencies []time.Duration, err error) {
	f, err := os.CreateTemp(at, ".wayside-doctor-")
	if err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, f.Close(), os.Remove(f.Name())) }()
	if overwrite {
		if _, err := f.WriteAt(make([]byte, probeSyncs*probePageSize), 0); err != nil {
			return nil, err
		}
	}
	if err := f.Sync(); err != nil {
		return nil, err
	}
	page := make([]byte, probePageSize)
	page[0] = 1
	for i := range int64(probeSyncs) {
		if ctx.Err() != nil {
			return nil, ctx.Err()
		}
		start := time.Now()
		if _, err := f.WriteAt(page, i*probePageSize); err != nil {
			return nil, err
		}
		if err := syscall.Fdatasync(int(f.Fd())); err != nil {
			return nil, err
		}
		latencies = append(latencies, time.Since(start))
	}
	slices.Sort(latencies)
	return latencies, nil
}
