package soak

import (
	"testing"
	"time"

	"wayside/scripts/e2e/harness"
)

// An idle broker with default settings uses almost no memory or CPU. It writes only the current
// time: one commit of the main file in ten minutes.
func TestBuiltIdle(t *testing.T) {
	t.Parallel()
	cloud := harness.FindPulsar(t).URL
	t.Run("alone", func(t *testing.T) { measureIdle(t, 8, "") })
	t.Run("uplink", func(t *testing.T) { measureIdle(t, 14, cloud) })
}

// measureIdle measures a broker that has stored one message, and has forwarded it unless cloud is empty.
func measureIdle(t *testing.T, maxMiB float64, cloud string) {
	t.Parallel()
	var args []string
	if cloud != "" {
		args = harness.Set("uplink.url="+cloud, "uplink.routes=[{from: idle}]")
	}

	const maxCPUPercent, page, timeSaveInterval, pagesPerCommit = 0.2, 4096, 10 * time.Minute, 12
	duration, strict := harness.Duration(t, 10*time.Second)
	p := harness.StartBroker(t, t.TempDir(), args...)
	harness.Run(t, "produce", "idle", "-m", "one", "--url", p.URL).Want(t, harness.ExitOK, harness.Any, harness.Any)
	if cloud != "" { // polling the broker would fill its heap with the garbage of the requests
		harness.Run(t, "consume", "idle", "--from", "earliest", "-n", "1", "--url", cloud).Want(t, harness.ExitOK,
			harness.Any, harness.Any)
	}

	time.Sleep(min(duration/2, 5*time.Minute)) // lets the broker flush the message and unload its topic
	cpuSeconds := p.CPUSeconds()
	written := p.ProcValue("io", "write_bytes")
	var memory float64
	for end := time.Now().Add(duration); time.Now().Before(end); time.Sleep(time.Second) {
		memory = max(memory, p.MemoryMiB())
	}

	percent := 100 * (p.CPUSeconds() - cpuSeconds) / duration.Seconds()
	pages := (p.ProcValue("io", "write_bytes") - written) / page
	t.Logf("in %v: peak anonymous memory %.1f MiB, total %.1f MiB, %.3f%% of a core, %v pages written",
		duration, memory, p.PeakTotalMiB(), percent, pages)
	maxPages := pagesPerCommit * float64((duration+timeSaveInterval-1)/timeSaveInterval)
	if memory > maxMiB || (strict && (percent > maxCPUPercent || pages > maxPages)) {
		t.Errorf("want at most %v MiB, %v %% and %v pages", maxMiB, maxCPUPercent, maxPages)
	}
}
