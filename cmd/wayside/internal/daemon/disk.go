package daemon

import (
	"cmp"
	"time"

	"wayside/cmd/wayside/internal/host"
	"wayside/edge/admin/console"
	"wayside/edge/admin/metrics"
)

const (
	// defaultFullWrites estimates how many full-device writes a cheap SD card survives: 1,000 erase
	// cycles at a write amplification of 4. scripts/bench/wear uses the same figure.
	defaultFullWrites = 250
	// minUptimeForForecast is the system uptime needed for a meaningful write rate.
	minUptimeForForecast = 10 * time.Minute
)

func (s *server) dataDirStatus() console.DataDirStatus {
	dir := s.dataDir
	// On failure, report the values from startup.
	if err := dir.StatFileSystem(dir.Path); err != nil {
		dir = s.dataDir
	}
	r := console.DataDirStatus{EdgeID: s.edgeID, Path: dir.Path, FileSystem: dir.FileSystem, Free: dir.Free, Volume: dir.Capacity, Warnings: dir.Warnings()}
	forecastWear(&r, host.DeviceBytesWritten(dir.Path), host.SinceBoot(), s.Storage.FlashTBW)
	return r
}

// forecastWear fills in the write rate and the expected flash lifetime. If tbw is 0, it is
// estimated from the volume size.
func forecastWear(d *console.DataDirStatus, written int64, up time.Duration, tbw int64) {
	d.Written, d.UpSeconds, d.Endurance = written, int64(up.Seconds()), cmp.Or(tbw, d.Volume*defaultFullWrites)
	if written > 0 && up >= minUptimeForForecast {
		perDay := float64(written) * 24 / up.Hours()
		d.PerDay, d.Years = int64(perDay), float64(d.Endurance)/perDay/365
	}
}

var (
	diskFree     = &metrics.Family{Name: "wayside_disk_free_bytes", Help: "Free bytes on the data directory's file system."}
	diskWritten  = &metrics.Family{Name: "wayside_disk_written_bytes_total", Help: "Bytes written to the data directory's device by all processes since boot.", Counter: true}
	diskFlashTBW = &metrics.Family{Name: "wayside_disk_flash_tbw_bytes", Help: "Configured or estimated write endurance of the data directory's device, in bytes."}
	diskWarnings = &metrics.Family{Name: "wayside_disk_warnings", Help: "Number of data directory conditions that risk data loss. See wayside status for details."}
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
