package daemon

import (
	"cmp"
	"time"

	"wayside/cmd/wayside/internal/host"
	"wayside/edge/admin/console"
	"wayside/edge/admin/metrics"
)

const (
	// defaultFullWrites is how often a cheap card can be written whole: 1,000 cycles of its cells, of
	// which it makes four out of one. scripts/bench/wear reckons the same.
	defaultFullWrites = 250
	// minUptimeForForecast is how long the machine has to be up before what it has written says anything.
	minUptimeForForecast = 10 * time.Minute
)

func (s *server) dataDirStatus() console.DataDirStatus {
	now := s.dataDir
	// What cannot be asked any more stays as it was at the start.
	if err := now.StatFileSystem(now.Path); err != nil {
		now = s.dataDir
	}
	r := console.DataDirStatus{EdgeID: s.edgeID, Path: now.Path, FileSystem: now.FileSystem, Free: now.Free, Volume: now.Capacity, Warnings: now.Warnings()}
	forecastWear(&r, host.DeviceBytesWritten(now.Path), host.SinceBoot(), s.Storage.FlashTBW)
	return r
}

// forecastWear guesses the endurance where it is 0.
func forecastWear(r *console.DataDirStatus, written int64, up time.Duration, tbw int64) {
	r.Written, r.UpSeconds, r.Endurance = written, int64(up.Seconds()), cmp.Or(tbw, r.Volume*defaultFullWrites)
	if written > 0 && up >= minUptimeForForecast {
		perDay := float64(written) * 24 / up.Hours()
		r.PerDay, r.Years = int64(perDay), float64(r.Endurance)/perDay/365
	}
}

var (
	diskFree     = &metrics.Family{Name: "wayside_disk_free_bytes", Help: "Room on the data directory's file system."}
	diskWritten  = &metrics.Family{Name: "wayside_disk_written_bytes_total", Help: "Written to its device by all programs.", Counter: true}
	diskFlashTBW = &metrics.Family{Name: "wayside_disk_flash_tbw_bytes", Help: "What that device bears in its life."}
	diskWarnings = &metrics.Family{Name: "wayside_disk_warnings", Help: "Things about the data directory that may lose data; status names them."}
)

func (s *server) diskCollector() metrics.Collector {
	return metrics.Collector{Families: []*metrics.Family{diskFree, diskWritten, diskFlashTBW, diskWarnings}, Collect: func(to *metrics.Scrape) {
		r := s.dataDirStatus()
		to.Put(diskFree, float64(r.Free))
		to.Put(diskWritten, float64(r.Written))
		to.Put(diskFlashTBW, float64(r.Endurance))
		to.Put(diskWarnings, float64(len(r.Warnings)))
	}}
}
