package main

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sys/unix"
)

// fileSystem describes the file system of dir. It mentions an ext4 journal, which doubles the cost
// of an fsync.
func fileSystem(dir string) string {
	device, kind := mountOf(dir)
	if kind != "ext4" {
		return kind + " on " + device
	}

	task, err := os.ReadFile("/sys/fs/ext4/" + filepath.Base(device) + "/journal_task")
	switch {
	case err != nil:
		return "ext4 (journal unknown) on " + device
	case strings.TrimSpace(string(task)) == "<none>":
		return "ext4 without a journal on " + device
	}

	return "ext4 with a journal on " + device
}

// mountOf returns the device and type of the file system that contains dir.
func mountOf(dir string) (device, kind string) {
	device = "unknown device"
	kind = "unknown file system"
	mounts, _ := os.ReadFile("/proc/self/mounts")
	longest := ""
	for line := range strings.Lines(string(mounts)) {
		f := strings.Fields(line)
		if len(f) < 3 || len(f[1]) < len(longest) || !within(dir, f[1]) {
			continue
		}

		device = f[0]
		longest = f[1]
		kind = f[2]
	}

	return device, kind
}

func within(path, dir string) bool {
	relative, err := filepath.Rel(dir, path)
	return err == nil && relative != ".." && !strings.HasPrefix(relative, "../")
}

// A device is the directory of a block device in /sys.
type device string

// deviceOf returns the block device that holds dir.
func deviceOf(dir string) (device, error) {
	var stat unix.Stat_t
	if err := unix.Stat(dir, &stat); err != nil {
		return "", fmt.Errorf("stat %s: %w", dir, err)
	}

	path, err := filepath.EvalSymlinks(fmt.Sprintf("/sys/dev/block/%d:%d", unix.Major(stat.Dev), unix.Minor(stat.Dev)))
	if err != nil {
		return "", fmt.Errorf("%s is not on a block device; choose another directory with -data: %w", dir, err)
	}

	return device(path), nil
}

// deviceStats counts the I/O of all processes on a device.
type deviceStats struct {
	read, written     int64 // bytes
	flushes, inFlight int64 // requests
}

// stats reads the device's counters. The kernel's Documentation/block/stat.rst lists the fields.
func (d device) stats() (deviceStats, error) {
	const sectorSize = 512
	file := string(d) + "/stat"
	var fields []int64

	for text := range strings.FieldsSeq(firstLine(file, "")) {
		n, err := strconv.ParseInt(text, 10, 64)
		if err != nil {
			return deviceStats{}, fmt.Errorf("parse %s: %w", file, err)
		}

		fields = append(fields, n)
	}

	if len(fields) < 16 {
		return deviceStats{}, fmt.Errorf("%s has %d fields, want at least 16 (Linux 5.5)", file, len(fields))
	}

	return deviceStats{
		read:     fields[2] * sectorSize,
		written:  fields[6] * sectorSize,
		inFlight: fields[8],
		flushes:  fields[15],
	}, nil
}

// awaitIdle blocks until the device has done no I/O for a moment. It gives up after five seconds,
// or at once if the device has no statistics.
func (d device) awaitIdle() {
	const moment, timeout = 200 * time.Millisecond, 5 * time.Second
	var previous deviceStats
	for end := time.Now().Add(timeout); time.Now().Before(end); time.Sleep(moment) {
		current, err := d.stats()
		if err != nil || (current == previous && current.inFlight == 0) {
			return
		}

		previous = current
	}
}

// syncFileSystem writes the dirty pages of the file system that holds dir.
func syncFileSystem(dir string) error {
	f, err := os.Open(dir)
	if err != nil {
		return err
	}
	defer f.Close()

	return os.NewSyscallError("syncfs", unix.Syncfs(int(f.Fd())))
}

// dropCaches drops the clean pages, inodes and directory entries of all file systems. It needs
// root.
func dropCaches() error { return os.WriteFile("/proc/sys/vm/drop_caches", []byte("3"), 0o200) }

// cardTimingFile returns the control file of scripts/bench/sdcard, or "" if dir is not on the
// simulated card.
func cardTimingFile(dir string) string {
	if d, err := deviceOf(dir); err != nil || filepath.Base(string(d)) != os.Getenv("SDCARD_DEV") {
		return ""
	}

	return os.Getenv("SDCARD_TIMING")
}

// atFullSpeed calls prepare, and suspends the timing meanwhile if dir is on the simulated card.
func atFullSpeed(dir string, prepare func() error) error {
	file := cardTimingFile(dir)
	if file == "" {
		return prepare()
	}

	if err := os.WriteFile(file, []byte("off"), 0o600); err != nil {
		return err
	}

	return errors.Join(prepare(), syncFileSystem(dir), os.WriteFile(file, []byte("on"), 0o600))
}
