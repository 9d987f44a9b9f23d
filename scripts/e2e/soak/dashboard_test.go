package soak

import (
	"fmt"
	"os"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"wayside/scripts/e2e/harness"
)

// An open dashboard costs little memory and CPU, even with many routed topics and the cloud down.
// The test sends the requests of each page, as often as the page does.
func TestBuiltDashboardCost(t *testing.T) {
	t.Parallel()
	const topics, workers, maxMiB, maxCPUPercent = 1000, 10, 2, 2
	duration, strict := harness.Duration(t, 2*time.Second)
	p := harness.StartBroker(t, t.TempDir(),
		harness.Set("uplink.url=pulsar://"+harness.FreeAddr(), `uplink.routes=[{from: "in-*"}]`)...)
	var publishers sync.WaitGroup
	for w := range workers {
		publishers.Go(func() {
			for i := w; i < topics; i += workers {
				status, body, err := p.Do("POST", fmt.Sprint("/publish/in-", i), `{"celsius":21.5}`)
				if err != nil || status >= 300 {
					t.Errorf("publishing to topic %d: %d %s, %v", i, status, body, err)
					return
				}
			}
		})
	}

	publishers.Wait()
	if strict {
		time.Sleep(duration) // lets the memory of the setup return to the system
	}

	baseMiB, basePercent := measurePolling(t, p, duration, "")
	t.Logf("no dashboard: %.1f MiB, %.2f%% of a core", baseMiB, basePercent)

	for _, page := range []string{"history?range=1h", "topics?sort=backlog", "uplink/dlq?n=20"} {
		memory, percent := measurePolling(t, p, duration, page)
		memory = memory - baseMiB
		percent = percent - basePercent
		t.Logf("%s: %+.1f MiB, %+.2f%% of a core", page, memory, percent)
		if strict && (memory > maxMiB || percent > maxCPUPercent) {
			t.Errorf("%s: want at most %v MiB and %v%% more", page, maxMiB, maxCPUPercent)
		}
	}
}

// measurePolling polls as the dashboard's page with the given endpoint does, or not at all if that
// is "". It returns the median anonymous memory of the broker and its use of one core.
func measurePolling(
	t *testing.T, p *harness.Broker, duration time.Duration, endpoint string,
) (memoryMiB, cpuPercent float64) {
	const interval, pollsPerCached = 2 * time.Second, 5 // see pollMillis, statusMillis and cacheMillis in the dashboard
	get := func(path string) { p.Request(t, "GET", "/admin/v2/wayside/"+path, "") }
	var samples []float64
	begin := time.Now()
	used := cpuSeconds(t, p.PID)
	for time.Since(begin) < duration {
		if endpoint != "" {
			get("access")
			expired := len(samples)%pollsPerCached == 0
			if expired {
				get("status")
			}

			if expired || strings.HasPrefix(endpoint, "topics") { // the other pages cache their data
				get(endpoint)
			}
		}

		samples = append(samples, p.MemoryMiB())
		time.Sleep(interval)
	}

	return harness.Median(samples), 100 * (cpuSeconds(t, p.PID) - used) / time.Since(begin).Seconds()
}

// cpuSeconds returns the user and system time of a process. Unlike a scrape of the metrics, it
// costs that process nothing.
func cpuSeconds(t *testing.T, pid int) (seconds float64) {
	const ticksPerSecond = 100 // USER_HZ
	stat, err := os.ReadFile(fmt.Sprintf("/proc/%d/stat", pid))
	harness.Must(t, err)
	_, afterName, _ := strings.Cut(string(stat), ") ")
	for _, field := range strings.Fields(afterName)[11:13] { // utime and stime; see proc_pid_stat(5)
		ticks, err := strconv.ParseFloat(field, 64)
		harness.Must(t, err)
		seconds += ticks / ticksPerSecond
	}

	return seconds
}
