package systemtest

import (
	"bytes"
	"encoding/json"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/apache/pulsar-client-go/pulsar"

	"wayside/cmd/wayside/internal/cmdtest"
	"wayside/cmd/wayside/internal/exit"
	"wayside/edge/admin/console"
	"wayside/edge/admin/health"
)

// A power cut can leave a store file zeroed or truncated. The broker must still start.
func TestCorruptDataFileIsQuarantinedAndLoggedOnce(t *testing.T) {
	t.Parallel()
	dir := filepath.Join(t.TempDir(), "data")
	b := serve(t, dir, "--set", smallSegments)
	for _, topic := range []string{"a", "b"} {
		run(t, "", "produce", topic, "-m", "before", "-n", "100", "--url", b.url).want(t, exit.OK, "100 confirmed", "")
	}

	b.stop()

	for name, damage := range map[string]func([]byte) []byte{
		"zeros": func(b []byte) []byte { return make([]byte, len(b)) },
		"empty": func([]byte) []byte { return nil },
		// half of the written part
		"half": func(b []byte) []byte { return b[:len(bytes.TrimRight(b, "\x00"))/8192*4096] },
	} {
		t.Run(name, func(t *testing.T) {
			dir := crashImage(t, dir)
			editFiles(t, dir, "wayside-*.db", damage)
			damaged, _ := os.ReadFile(filepath.Join(dir, "wayside-000001.db"))
			b := serve(t, dir, "--set", smallSegments)
			quarantined, err := filepath.Glob(filepath.Join(dir, "wayside-000001.damaged-*.db"))
			if err != nil || len(quarantined) != 1 {
				t.Fatalf("quarantined files = %q, want one, in\n%s", quarantined, listDir(t, dir))
			}

			if kept, err := os.ReadFile(quarantined[0]); err != nil || !bytes.Equal(kept, damaged) {
				t.Errorf("%d of %d bytes were kept: %v", len(kept), len(damaged), err)
			}

			logged := b.errorLines()
			if len(logged) != 1 || !strings.Contains(logged[0], filepath.Base(quarantined[0])) ||
				(!strings.Contains(logged[0], "lost") && !strings.Contains(logged[0], "starts empty")) {
				t.Errorf("error lines = %q, want one that names the quarantined file", logged)
			}

			var ready health.Report
			b.getJSON("/readyz", &ready)
			if !ready.Ready || !strings.Contains(strings.Join(ready.Reasons, "\n"), filepath.Base(quarantined[0])) ||
				b.metric("wayside_store_recovery_notes") == "0" {
				t.Errorf("readyz %+v, metric %s", ready, b.metric("wayside_store_recovery_notes"))
			}

			run(t, "", "produce", "a", "-m", "after", "--url", b.url).want(t, exit.OK, "1 confirmed", "")
			run(t, "", "consume", "a", "-s", "new", "--from", "earliest", "-n", "1", "--url", b.url).want(t,
				exit.OK, anything, "")
			b.stop()
			b = serve(t, dir, "--set", smallSegments)
			if logged := b.errorLines(); len(logged) > 0 || b.metric("wayside_store_recovery_notes") != "0" {
				t.Errorf("error lines after the second start = %q, want none", logged)
			}

			again, err := filepath.Glob(filepath.Join(dir, "*damaged*"))
			if err != nil || !slices.Equal(again, quarantined) {
				t.Errorf("quarantined files changed to %q", again)
			}

			b.stop()
		})
	}
}

// If IDs were reused after a crash, consumers that remember a higher ID would ignore new messages.
func TestMessageIDsIncreaseAcrossCrashes(t *testing.T) {
	t.Parallel()
	const topic = "persistent://public/default/ids"
	dir := filepath.Join(t.TempDir(), "data")
	quick := setFlags("storage.keep_acked=0", fastMaintenance, smallSegments)
	b := serve(t, dir, quick...)
	c := b.client()
	s := newConsumer(t, c, topic, "s")
	p := newProducer(t, c, producerOptions(topic))
	ids := publish(t, p, bodies("first", 1000)...)
	last := ids[len(ids)-1]
	receive(t, s, 1000)
	var stats struct{ StorageSize int64 }
	cmdtest.Eventually(t, "the topic is empty", func() bool {
		b.getJSON("/admin/v2/persistent/public/default/ids/stats", &stats)
		return stats.StorageSize == 0
	})
	cut := crashImage(t, dir)
	torn := crashImage(t, dir)
	// Tear the last commit, which ends at the last nonzero byte.
	editFiles(t, torn, "journal-*.seg", func(b []byte) []byte {
		if end := len(bytes.TrimRight(b, "\x00")); end > 4096 {
			clear(b[max(4096, end-20):end])
		}

		return b
	})
	c.Close()
	b.stop()

	for name, dir := range map[string]string{"killed": cut, "torn": torn, "stopped": dir} {
		t.Run(name, func(t *testing.T) {
			b := serve(t, dir, quick...)
			c := b.client()
			s := newConsumer(t, c, topic, "s")
			next := publish(t, newProducer(t, c, producerOptions(topic)), bodies("second", 10)...)
			if !idLess(last, next[0]) {
				t.Errorf("%v after %v", next[0], last)
			}

			if got := receive(t, s, 10); !slices.Equal(got, bodies("second", 10)) {
				t.Errorf("received unexpected messages: %q", got)
			}

			c.Close()
			request, err := http.NewRequest(http.MethodDelete,
				b.admin+"/admin/v2/persistent/public/default/ids?force=true", nil)
			if err != nil {
				t.Fatal(err)
			}

			response, err := httpClient.Do(request)
			if err != nil || response.StatusCode != http.StatusNoContent {
				t.Fatal(response, err)
			}

			response.Body.Close()
			again := crashImage(t, dir)
			b.stop()
			b = serve(t, again, quick...)
			c = b.client()
			if third := publish(t, newProducer(t, c, producerOptions(topic)), "third"); !idLess(next[9], third[0]) {
				t.Errorf("recreated topic: got ID %v, want one after %v", third[0], next[9])
			}

			c.Close()
			b.stop()
		})
	}
}

func TestCorruptRecordLosesOnlyItself(t *testing.T) {
	t.Parallel()
	dir := filepath.Join(t.TempDir(), "data")
	b := serve(t, dir)
	c := b.client()
	topics := []string{"one", "two", "three"}
	for _, topic := range topics {
		s := newConsumer(t, c, topic, "s")
		o := producerOptions(topic)
		o.DisableBatching = true
		p := newProducer(t, c, o)

		for _, body := range bodies(topic, 100) { // one commit per message, so that none is compressed
			publish(t, p, body)
		}

		s.Close()
	}

	c.Close()
	b.stop()
	flipped := editFiles(t, dir, "*", func(b []byte) []byte {
		for at := 0; ; {
			i := bytes.Index(b[at:], []byte("two-0017."))
			if i < 0 {
				return b
			}

			b[at+i+4] ^= 1
			at += i + 1
		}
	})
	if flipped == 0 {
		t.Fatal("the message was not found in any file")
	}

	b = serve(t, dir)
	healthy := func(when string) {
		t.Helper()
		if status, body := b.get("/readyz"); status != http.StatusOK {
			t.Errorf("%s: health %d %s", when, status, body)
		}
	}
	healthy("at the start")
	c = b.client()
	for _, topic := range topics {
		s := newConsumer(t, c, topic, "s")
		publish(t, newProducer(t, c, producerOptions(topic)), topic+" new")
		want := append(bodies(topic, 100), topic+" new")
		if topic == "two" {
			want = slices.Delete(want, 17, 18)
		}

		if got := receive(t, s, len(want)); !slices.Equal(got, want) {
			t.Errorf("%s: received %d unexpected messages: %q", topic, len(got), got)
		}

		healthy(topic)
	}

	if n := b.metric("wayside_store_lost_messages_total"); n != "1" {
		t.Errorf("lost messages = %s, want 1", n)
	}

	c.Close()
	b.stop()

	// Further readers do not report the loss again.
	b = serve(t, dir)
	run(t, "", "status", "acknowledge", "--admin", b.admin).want(t, exit.OK, anything, "")
	run(t, "", "consume", "two", "--from", "earliest", "-n", "100", "--url", b.url).want(t,
		exit.OK, "two new", anything)
	run(t, "", "status", "--admin", b.admin).want(t, exit.OK, anything, "")
	if lines := b.errorLines(); len(lines) > 0 {
		t.Errorf("the second run has logged %q", lines)
	}

	b.stop()
}

// One unacknowledged message keeps its ledger, from which the acknowledged blocks are then deleted.
func TestReadingOverReclaimedEntriesIsHealthy(t *testing.T) {
	t.Parallel()
	const n = 200
	dir := t.TempDir()
	b := serve(t, dir)
	c := b.client()
	s := newConsumer(t, c, "t", "s")
	p := newProducer(t, c, producerOptions("t"))

	for i := range n {
		publish(t, p, fmt.Sprintf("%010000d", i))
		m, err := s.Receive(t.Context())
		if err == nil && i > 0 && i < n-1 {
			err = s.Ack(m)
		}

		if err != nil {
			t.Fatal(err)
		}
	}

	s.Close()
	c.Close()
	b.stop()
	run(t, "", "store", "compact", dir).want(t, exit.OK, anything, anything)

	b = serve(t, dir)
	c = b.client()
	r, err := c.CreateReader(pulsar.ReaderOptions{Topic: "t", StartMessageID: pulsar.EarliestMessageID()})
	if err != nil {
		t.Fatal(err)
	}

	read := 0
	for last := false; !last; read++ {
		m, err := r.Next(t.Context())
		if err != nil {
			t.Fatal(err)
		}

		last = string(m.Payload()) == fmt.Sprintf("%010000d", n-1)
	}

	r.Close()
	c.Close()
	if read == n {
		t.Fatal("nothing was reclaimed")
	}

	run(t, "", "status", "--admin", b.admin).want(t, exit.OK, anything, "")
	if b.stop(); strings.Contains(b.stderr(), "corrupt") || len(b.errorLines()) > 0 {
		t.Errorf("the log reports damage:\n%s", b.stderr())
	}
}

// The test fills one page of the main file with 0xFF while the topics are stored partly in that
// file and partly in the journal.
func TestDamagedPageAffectsOnlyItsTopic(t *testing.T) {
	t.Parallel()
	const topics, perTopic = 4, 700
	// the journal is too small for topic 0
	dir := t.TempDir()
	settings := setFlags("storage.quota=4MiB", "storage.file_limit=16MiB")
	b := serve(t, dir, settings...)

	for i := range topics {
		body := fmt.Sprintf("topic %d %01000d", i, 0)
		run(t, "", "produce", fmt.Sprint("t", i), "-m", body, "-n", fmt.Sprint(perTopic), "--url", b.url).want(t,
			exit.OK, anything, anything)
	}

	b.stop()
	editFiles(t, dir, "wayside-*.db", func(data []byte) []byte {
		const page = 4096
		at := bytes.Index(data, []byte("topic 0 ")) / page * page
		copy(data[at:], bytes.Repeat([]byte{0xFF}, page))
		return data
	})

	b = serve(t, dir, settings...)
	var status console.Status
	if err := json.Unmarshal([]byte(run(t, "", "status", "--json", "--admin", b.admin).stdout), &status); err != nil {
		t.Fatal(err)
	}

	lost := int(status.Disk.LostMessages)
	if lost == 0 || len(status.Disk.LostByTopic) != 1 {
		t.Fatalf("status reports %+v", status.Disk)
	}

	b.wantHealth("messages_lost", "storage_damaged")
	if got := b.metric("wayside_store_lost_messages_total"); got != fmt.Sprint(lost) {
		t.Errorf("the metric is %s, the status says %d", got, lost)
	}

	for i := range topics {
		topic := fmt.Sprint("t", i)
		want := perTopic
		if i == 0 {
			want -= lost
		}

		run(t, "", "produce", topic, "-m", "end", "--url", b.url).want(t, exit.OK, anything, anything)
		out := run(t, "", "consume", topic, "--from", "earliest", "-n", fmt.Sprint(want+1), "--url", b.url).stdout
		if got := strings.Count(out, "topic "); got != want || !strings.Contains(out, "end") {
			t.Errorf("%s has %d messages, want %d", topic, got, want)
		}
	}
}
