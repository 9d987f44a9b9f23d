package main

import (
	"bytes"
	"encoding/json"
	"fmt"
	"strings"
	"testing"

	"wayside/cmd/wayside/internal/exit"
	"wayside/edge/admin"
)

// TestDamagedPageCostsOnlyItsTopicAndIsReported fills one page of the main file with 0xFF while
// the topics lie partly in that file and partly in the journal.
func TestDamagedPageCostsOnlyItsTopicAndIsReported(t *testing.T) {
	const topics, perTopic = 4, 700
	dir, settings := t.TempDir(), sets("storage.quota=4MiB")
	b := serve(t, dir, settings...)
	for i := range topics {
		body := fmt.Sprintf("topic %d %01000d", i, 0)
		command(t, "", "produce", fmt.Sprint("t", i), "-m", body, "-n", fmt.Sprint(perTopic), "--url", b.url).want(t, exit.OK, anything, anything)
	}
	b.end()
	edit(t, dir, "wayside-*.db", func(data []byte) []byte {
		const page = 4096
		at := bytes.Index(data, []byte("topic 0 ")) / page * page
		copy(data[at:], bytes.Repeat([]byte{0xFF}, page))
		return data
	})

	b = serve(t, dir, settings...)
	var status admin.Status
	if err := json.Unmarshal([]byte(command(t, "", "status", "--json", "--admin", b.admin).stdout), &status); err != nil {
		t.Fatal(err)
	}
	lost := int(status.Disk.LostMessages)
	if lost == 0 || len(status.Disk.LostByTopic) != 1 || status.Disk.LostUncounted {
		t.Fatalf("status reports %+v", status.Disk)
	}
	b.wantHealth("messages_lost", "storage_damaged")
	if got := b.metric("wayside_store_lost_messages_total"); got != fmt.Sprint(lost) {
		t.Errorf("the metric is %s, the status says %d", got, lost)
	}
	for i := range topics {
		topic, want := fmt.Sprint("t", i), perTopic
		if i == 0 {
			want -= lost
		}
		command(t, "", "produce", topic, "-m", "end", "--url", b.url).want(t, exit.OK, anything, anything)
		out := command(t, "", "consume", topic, "--from", "earliest", "-n", fmt.Sprint(want+1), "--url", b.url).stdout
		if got := strings.Count(out, "topic "); got != want || !strings.Contains(out, "end") {
			t.Errorf("%s has %d messages, want %d", topic, got, want)
		}
	}
}
