package main

import (
	"fmt"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/apache/pulsar-client-go/pulsar"

	"wayside/cmd/wayside/internal/cmdtest"
	"wayside/cmd/wayside/internal/exit"
	"wayside/cmd/wayside/internal/units"
	"wayside/edge/admin"
	"wayside/edge/edgetest"
	"wayside/wire/wiretest"
)

// UX-05: a client reaches the broker, and is then sent to a name that it cannot resolve.
func TestFieldUX05ClientsStayBehindAForwardedPort(t *testing.T) {
	b := serve(t, t.TempDir(), sets("topics.auto_partitions=3")...)
	forward, err := wiretest.StartProxy(wiretest.ProxyOptions{Target: b.address("pulsar"), Raw: true})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { forward.Close() })
	c := clientOf(t, "pulsar://"+forward.Addr())
	s := consumerOf(t, c, "t", "s")
	publish(t, producerOf(t, c, pulsarProducer("t")), bodies("m", 9)...)
	take(t, s, 9)
	if all := b.figure("wayside_connections"); all != float64(forward.Open()) {
		t.Errorf("%d of %v connections go through the forwarded port", forward.Open(), all)
	}
	for advertised, want := range map[string]string{"192.0.2.1": "which is not this machine", "no..name": "cannot be resolved", "pulsar://127.0.0.1:1": "which is here"} {
		got := command(t, "", append([]string{"doctor"}, serving(t.TempDir(), sets("listen.advertised="+advertised)...)[1:]...)...)
		if !strings.Contains(got.stdout, want) {
			t.Errorf("%s: want %q in %s", advertised, want, got.stdout)
		}
	}
}

// UX-09: the data path is not the mounted volume, and nobody knows before a reboot wipes all.
// What is fatal at the start is in TestBadDataDirectory and TestDeniedDirectory.
func TestFieldUX09TheWrongVolumeIsToldOf(t *testing.T) {
	edgetest.OnSmallDisk(t, 32<<20, func(t *testing.T, dir string) {
		b := serve(t, dir)
		defer b.end()
		b.logged("data directory is on tmpfs: everything in it is lost at the next restart of the machine")
		command(t, "", "status", "--admin", b.admin).want(t, exit.OK, "WARNING: data directory is on tmpfs", "")
		if err := os.Rename(dir, dir+".gone"); err != nil {
			t.Fatal(err)
		}
		defer os.Rename(dir+".gone", dir) //nolint:errcheck // the stop tells
		if got := command(t, "", "status", "--admin", b.admin); !strings.Contains(got.stdout, "WARNING: data directory was moved") || b.figure("wayside_disk_warnings") != 2 {
			t.Error(got)
		}
	})
}

// UX-11: a quota seems not to be enforced, or is so without evidence.
func TestFieldUX11AQuotaShowsItself(t *testing.T) {
	const topic = "/admin/v2/persistent/public/default/"
	b := serve(t, t.TempDir(), sets("topics.backlog_check_interval=1h")...)
	c := b.official()
	for name, quota := range map[string]string{"destination_storage": `"limitSize":1000`, "message_age": `"limitTime":1`} {
		s := consumerOf(t, c, name, "s")
		b.answers(fmt.Sprintf(`POST %s%s/backlogQuota?backlogQuotaType=%[2]s {%s,"policy":"producer_exception"}`, topic, name, quota), 204, "")
		b.answers("GET "+topic+name+"/stats", 200, `"backlogQuotaVerdict":"kept"`)
		publish(t, producerOf(t, c, pulsarProducer(name)), strings.Repeat("x", 1000))
		var stats struct {
			BacklogQuotaVerdict                                                       string
			BacklogSize, OldestBacklogMessageAgeSeconds, BacklogQuotaNextCheckSeconds int64
		}
		cmdtest.Eventually(t, "the stats tell", func() bool {
			b.ask(topic+name+"/stats", &stats)
			return stats.BacklogQuotaVerdict == name+" exceeded: producer_exception" && stats.OldestBacklogMessageAgeSeconds >= 1
		})
		if next := stats.BacklogQuotaNextCheckSeconds; stats.BacklogSize < 1000 || next < 3400 || next >= 3600 {
			t.Errorf("%+v", stats)
		}
		if _, err := c.CreateProducer(pulsar.ProducerOptions{Topic: name}); err == nil || !strings.Contains(err.Error(), "Quota") {
			t.Errorf("a new producer: %v", err)
		}
		take(t, s, 1)
		producerOf(t, c, pulsarProducer(name))
	}
}

func TestFlashWearForecast(t *testing.T) {
	r := admin.DataDirStatus{Volume: 32 << 30}
	if forecastWear(&r, 1<<30, time.Minute, 0); r.PerDay != 0 {
		t.Error("got a forecast from the writes during boot, want none")
	}
	for tbw, want := range map[int64]string{0: "7.8 TiB, 5.5 years", 365 << 32: "1.4 TiB, 1.0 years", 100 << 40: "100.0 TiB, 70.1 years"} {
		forecastWear(&r, 1<<30, 6*time.Hour, tbw)
		if got := fmt.Sprintf("%s, %.1f years", units.HumanBytes(r.Endurance), r.Years); got != want || r.PerDay != 4<<30 {
			t.Errorf("got %s at %d bytes a day, want %s at 4 GiB", got, r.PerDay, want)
		}
	}
}

func TestFlashLifeText(t *testing.T) {
	for years, want := range map[float64]string{5.48: "5.5 years", 70.1: "over 20 years"} {
		want = "4.0 GiB written a day by all programs: a card that bears 1.0 TiB lasts " + want
		if got := flashLife(&admin.DataDirStatus{PerDay: 4 << 30, Endurance: 1 << 40, Years: years}); got != want {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}
