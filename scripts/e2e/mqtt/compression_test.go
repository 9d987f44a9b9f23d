package mqtt

import (
	"fmt"
	"math/rand/v2"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"wayside/scripts/e2e/harness"
	"wayside/uplink/api"
)

// publishReadings publishes n numbered JSON readings, and returns them in the form of arrived.
func (s *site) publishReadings(first, n int) (sent []string) {
	const format = `{"n":%d,"battery":%d,"humidity":%.1f,"linkquality":%d,"temperature":%.2f,` +
		`"update":{"state":"idle"},"power_outage_count":3,"voltage":3005}`

	var messages []message
	for i := first; i < first+n; i++ {
		topic := fmt.Sprint("home/sensor-", i%20)
		payload := fmt.Sprintf(format, i, 80+i%20, 40+10*rand.Float64(), rand.IntN(255), 18+5*rand.Float64())
		messages = append(messages, text(topic, payload, 1))
		sent = append(sent, topic+"="+payload)
	}

	for part := range slices.Chunk(messages, 250) {
		s.publishAll(part)
	}

	return sent
}

// awaitBacklog waits until the uplink and the list of topics both show the backlog that count returns.
func (s *site) awaitBacklog(count func(*api.Status) int64) {
	s.t.Helper()
	harness.Eventually(s.t, "the exact backlog", func() bool {
		status := s.wayside.UplinkStatus()
		listed := strings.Fields(harness.FindLine(s.run("topics", "list"), "mqtt"))
		return status.Backlog == count(&status) && slices.Contains(listed, fmt.Sprint(status.Backlog))
	})
}

// backUpForCounts returns the path of a new backup; see wantUnsent.
func (s *site) backUpForCounts() string {
	archive := filepath.Join(s.t.TempDir(), "site.backup")
	s.stop(syscall.SIGTERM)
	mustRun(s.t, "backup", archive, "-c", s.file, "--set", "listen.mqtt="+s.addr, "--data", s.path("data"))
	s.start()

	return archive
}

// wantUnsent checks the backlog of the stopped broker, which a restore names when it refuses to replace the data.
func (s *site) wantUnsent(archive string, n int) {
	s.t.Helper()
	refusal := harness.Run(s.t, "restore", archive, "--only", "data", "--data", s.path("data")).Stderr
	if !strings.Contains(refusal, fmt.Sprintf(" %d unsent messages", n)) {
		s.t.Errorf("the restore says %q, want %d unsent messages", refusal, n)
	}
}

func TestBuiltBacklogOfReadingsIsCompressedAndSurvivesKills(t *testing.T) {
	t.Parallel()
	const quota = "\nstorage: {quota: 2MiB, when_full: drop-oldest}" // the readings have 3 MB
	s := startSite(t, homeRoute+quota)
	s.run("uplink", "pause")

	archive := s.backUpForCounts()

	var sent []string
	all := func(*api.Status) int64 { return int64(len(sent)) }
	for range 3 {
		sent = append(sent, s.publishReadings(len(sent), 4000)...)
		want(t, "the losses", s.problem("backlog_dropped").Message+s.problem("uplink_messages_lost").Message, "")
		s.awaitBacklog(all)
		s.stop(syscall.SIGKILL)
		s.wantUnsent(archive, len(sent))
		s.start()
	}

	s.awaitBacklog(all)
	if out := s.edit(`routes: [{mqtt: "shed/#", to: other}]` + quota); !strings.Contains(out, "12000 messages") {
		t.Errorf("the reload does not count the open batch:\n%s", out)
	}

	s.run("uplink", "routes", "move", "home/#", "shed/#", "--yes")
	s.run("uplink", "resume")
	want(t, "whether the cloud has each reading once and in order", slices.Equal(s.arrived("other"), sent), true)
}

func TestBuiltDrainTimeAndDropsOfACompressedQueueCountMessages(t *testing.T) {
	t.Parallel()
	const quota = "\nnamespaces: {public/default: {quota: 512KiB, when_full: drop-oldest}}\ntopics: {backlog_check_interval: 100ms}"
	s := startSite(t, `routes: [{mqtt: "home/#", to: out, rate_limit: 40KiB}]`+quota)
	s.run("uplink", "pause")
	archive := s.backUpForCounts()
	sent := s.publishReadings(0, 8000)

	s.run("uplink", "resume")
	var queue api.TopicStatus
	harness.Eventually(t, "a rate", func() bool {
		queue = s.queueStatus("home/#")
		return queue.Sent > 700 && queue.Rate > 0
	})

	// The rate depends on the machine. A reading is stored in about 20 bytes, and sent in about 300.
	if perReading := queue.Drain * queue.Rate / float64(queue.Backlog); perReading < 270 || perReading > 330 {
		t.Errorf("the time to drain, %.0f s, allows for %.0f bytes per reading, want about 300",
			queue.Drain, perReading)
	}

	// The route stops within a batch, which is then dropped.
	s.run("uplink", "pause")
	s.awaitBacklog(func(status *api.Status) int64 { return int64(len(sent)) - status.Sent })
	s.stop(syscall.SIGTERM)
	var stats struct{ MsgInCounter int }
	s.cloud.GetJSON(t, "/admin/v2/persistent/public/default/out/stats", &stats)
	s.wantUnsent(archive, len(sent)-stats.MsgInCounter)
	s.start()

	for s.problem("uplink_messages_lost").Message == "" && len(sent) < 100_000 {
		sent = append(sent, s.publishReadings(len(sent), 1000)...)
	}

	s.edit(homeRoute + quota)
	harness.Eventually(t, "the last drop", func() bool { return s.queueStatus("home/#").BacklogBytes < 512<<10 })
	s.run("uplink", "resume")
	lost := len(sent) - len(s.arrived("out"))
	want(t, "the dropped messages", s.wayside.MetricSum("wayside_dropped_messages_total"), lost)
	want(t, "the messages in gaps", s.wayside.UplinkStatus().Missing.Messages, map[string]int{"full": lost})
}

func TestBuiltForecastAllowsForCompressionBeforeAnOutage(t *testing.T) {
	t.Parallel()
	s := startSite(t, homeRoute)
	ready := time.Now()

	const readings = 2000
	for first := 0; first < readings; first += 200 { // too few for a backlog
		s.publishReadings(first, 200)
		harness.AwaitUplink(t, s.wayside.AdminURL)
	}

	// A reading takes over 200 bytes in the queue now, and about 20 during an outage.
	var perReading float64
	harness.Eventually(t, "a forecast for compressed readings", func() bool {
		var status struct {
			Forecast struct{ FreeBytes, OfflineSeconds float64 }
		}
		s.wayside.GetJSON(t, harness.StatusPath, &status)

		perSecond := status.Forecast.FreeBytes / status.Forecast.OfflineSeconds
		perReading = perSecond * time.Since(ready).Seconds() / readings

		return perReading > 10 && perReading < 60
	})
	t.Logf("the forecast assumes %.0f bytes for each reading", perReading)
}
