package daemon

import (
	"cmp"
	"slices"
	"time"

	"wayside/cmd/wayside/internal/host"
	"wayside/edge"
	"wayside/edge/admin/console"
	"wayside/edge/admin/history"
	"wayside/edge/units"
)

const (
	// defaultFullWrites estimates how many full-device writes a cheap SD card survives: 1,000 erase
	// cycles at a write amplification of 4. scripts/bench/wear uses the same figure.
	defaultFullWrites = 250
	// minUptimeForForecast is the system uptime needed for a meaningful write rate.
	minUptimeForForecast = 10 * time.Minute
)

// currentDataDir returns the data directory with its current free space, or else that at startup.
func (s *server) currentDataDir() host.DataDir {
	dir := s.dataDir
	if err := dir.StatFileSystem(dir.Path); err != nil {
		return s.dataDir
	}
	return dir
}

// bufferSpace describes the limit that the backlog reaches first. Sizes are in bytes.
type bufferSpace struct {
	limit          history.Limit
	capacity, used int64
}

func (b bufferSpace) free() int64 { return max(b.capacity-b.used, 0) }

// measureBuffer finds the tightest limit.
func measureBuffer(st *edge.StoreStats) bufferSpace {
	limit := history.LimitFile
	if st.Capacity == st.Quota {
		limit = history.LimitQuota
	} else if st.DiskLimited {
		limit = history.LimitDisk
	}
	return bufferSpace{limit, st.Capacity, st.BacklogBytes}
}

// addProblems warns of a disk or file limit that is nearly used up. The broker warns of the quota.
func (b bufferSpace) addProblems(l *edge.Problems, dir *host.DataDir) {
	const code = "disk_nearly_full"
	switch crowded := b.used > b.capacity/10*8; {
	case hasProblem(*l, "disk_full"):
	case b.limit == history.LimitDisk && (crowded || dir.Free < dir.Capacity/10):
		l.Add(code, edge.SeverityWarning, "the disk has only %s free and will be full before storage.quota is reached; free disk space",
			units.HumanBytes(dir.Free))
	case b.limit == history.LimitFile && crowded:
		l.Add(code, edge.SeverityWarning, "storage.file_limit leaves room for only %s more; restore the consumer or the uplink, or raise the limit",
			units.HumanBytes(b.free()))
	}
}

func hasProblem(l edge.Problems, code string) bool {
	return slices.ContainsFunc(l, func(p edge.Problem) bool { return p.Code == code })
}

func (s *server) dataDirStatus() console.DataDirStatus {
	dir := s.currentDataDir()
	r := console.DataDirStatus{EdgeID: s.edgeID, Path: dir.Path, FileSystem: dir.FileSystem, Free: dir.Free, Volume: dir.Capacity, Warnings: dir.Warnings()}
	// A configured endurance declares a device to be flash that cannot be recognized.
	r.Flash = s.Storage.FlashTBW > 0 || host.OnFlash(dir.Path)
	if r.Flash {
		forecastWear(&r, host.DeviceBytesWritten(dir.Path), host.SinceBoot(), s.Storage.FlashTBW)
	}
	return r
}

// forecastWear fills in the write rate and the expected flash lifetime. If tbw is 0, it is
// estimated from the volume size.
func forecastWear(d *console.DataDirStatus, written int64, up time.Duration, tbw int64) {
	d.Endurance = cmp.Or(tbw, d.Volume*defaultFullWrites)
	if written > 0 && up >= minUptimeForForecast {
		perDay := float64(written) * 24 / up.Hours()
		d.PerDay, d.Years = int64(perDay), float64(d.Endurance)/perDay/365
	}
}
