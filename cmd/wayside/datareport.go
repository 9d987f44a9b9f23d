package main

import (
	"cmp"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"time"

	"wayside/edge/admin"
)

const (
	// cardWritings is how often a cheap card can be written whole: 1,000 cycles of its cells, of
	// which it makes four out of one. scripts/bench/wear reckons the same.
	cardWritings = 250
	// paceAfter is how long the machine has to be up before what it has written says anything.
	paceAfter = 10 * time.Minute
)

func (b *server) reportData() admin.DataDirStatus {
	now := b.data
	// What cannot be asked any more stays as it was at the start.
	if err := now.statFileSystem(now.path); err != nil {
		now = b.data
	}
	r := admin.DataDirStatus{EdgeID: b.edgeID, Path: now.path, FileSystem: now.fileSystem, Free: now.free, Volume: now.volume, Warnings: now.warnings()}
	forecastWear(&r, writtenTo(now.path), sinceBoot(), b.Storage.Endurance)
	return r
}

// forecastWear guesses the endurance where it is 0.
func forecastWear(r *admin.DataDirStatus, written int64, up time.Duration, endurance int64) {
	r.Written, r.UpSeconds, r.Endurance = written, int64(up.Seconds()), cmp.Or(endurance, r.Volume*cardWritings)
	if written > 0 && up >= paceAfter {
		perDay := float64(written) * 24 / up.Hours()
		r.PerDay, r.Years = int64(perDay), float64(r.Endurance)/perDay/365
	}
}

func flashLife(r *admin.DataDirStatus) string {
	lasts := fmt.Sprintf("%.1f years", r.Years)
	if r.Years >= 20 {
		lasts = "over 20 years"
	}
	return fmt.Sprintf("%s written a day by all programs: a card that bears %s lasts %s", roughSize(r.PerDay), roughSize(r.Endurance), lasts)
}

var (
	diskFree      = &admin.Family{Name: "wayside_disk_free_bytes", Help: "Room on the data directory's file system."}
	diskWritten   = &admin.Family{Name: "wayside_disk_written_bytes_total", Help: "Written to its device by all programs.", Counts: true}
	diskEndurance = &admin.Family{Name: "wayside_disk_flash_tbw_bytes", Help: "What that device bears in its life."}
	diskWarnings  = &admin.Family{Name: "wayside_disk_warnings", Help: "Things about the data directory that may lose data; status names them."}
)

func (b *server) dataCollector() admin.Collector {
	return admin.Collector{Families: []*admin.Family{diskFree, diskWritten, diskEndurance, diskWarnings}, Collect: func(to *admin.Scrape) {
		r := b.reportData()
		to.Put(diskFree, float64(r.Free))
		to.Put(diskWritten, float64(r.Written))
		to.Put(diskEndurance, float64(r.Endurance))
		to.Put(diskWarnings, float64(len(r.Warnings)))
	}}
}

// missingMount is a place at or above a path where the machine means to have a volume, and has
// none; "" if there is no such place, or no way to tell.
func missingMount(path string) string {
	meant, _ := os.ReadFile("/etc/fstab")
	mounted, err := os.ReadFile("/proc/self/mounts")
	if err != nil {
		return ""
	}
	return unmounted(path, string(meant), string(mounted))
}

// unmounted compares two tables in the form of fstab(5).
func unmounted(path, meant, mounted string) string {
	if want := mountAbove(path, meant); want != "" && mountAbove(want, mounted) != want {
		if real, err := filepath.EvalSymlinks(want); err != nil || mountAbove(real, mounted) != real {
			return want
		}
	}
	return ""
}

// mountAbove is the nearest one, "" for the root.
func mountAbove(path, table string) (nearest string) {
	for line := range strings.Lines(table) {
		fields := strings.Fields(line)
		if len(fields) < 2 || fields[0][0] == '#' {
			continue
		}
		at := strings.TrimRight(strings.ReplaceAll(fields[1], `\040`, " "), "/")
		if strings.HasPrefix(path+"/", at+"/") && len(at) > len(nearest) {
			nearest = at
		}
	}
	return nearest
}
