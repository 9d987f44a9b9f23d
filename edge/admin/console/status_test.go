package console_test

import (
	"encoding/json"
	"fmt"
	"math"
	"net/http"
	"strings"
	"testing"
	"time"

	"wayside/edge/admin"
	"wayside/edge/admin/admintest"
	"wayside/edge/admin/console"
	"wayside/edge/broker"
	"wayside/uplink/api"
)

func TestStatus(t *testing.T) {
	server, _ := admintest.NewServer(t, func(o *admin.Options, _ *broker.Options) {
		o.Version = "1.2.3"
		o.StatusTopics = 2
		o.Clock = func() time.Time { return time.Date(2026, 11, 30, 8, 0, 0, 0, time.UTC) }
		o.Sections = func() console.Sections { return console.Sections{Uplink: &api.Status{State: api.Connected}} }
	})
	for i, name := range []string{"small", "large", "middle", "none"} {
		topic := admintest.OpenTopic(t, server, "persistent://public/default/"+name)
		admintest.MustDo(t, server, http.MethodPut, "/admin/v2/persistent/public/default/"+name+"/subscription/s", "",
			http.StatusNoContent)
		admintest.Produce(t, topic, "p", 0, strings.Repeat("x", []int{1, 30, 20, 5}[i])).Close(nil)
	}

	admintest.MustDo(t, server, http.MethodPost, "/admin/v2/persistent/public/default/none/subscription/s/skip_all", "",
		http.StatusNoContent)
	var got console.Status
	if err := json.Unmarshal(admintest.Get(t, server, console.StatusPath), &got); err != nil {
		t.Fatal(err)
	}

	if up := got.Sections.Uplink; up == nil || up.State != api.Connected {
		t.Errorf("uplink section = %+v, want state connected", up)
	}

	if got.Version != "1.2.3" || got.Time != "2026-11-30T08:00:00Z" || !got.Healthy || got.Reasons == nil ||
		len(got.Reasons) != 0 {
		t.Errorf("unexpected version, time or health in %+v", got)
	}

	topics := got.Topics
	if topics.Count != 4 || topics.Open != 4 || topics.Subscriptions != 4 || topics.BacklogBytes != 51 ||
		topics.Omitted != 1 || topics.Clients != -1 {
		t.Errorf("unexpected topic totals %+v", topics)
	}

	var names []string
	for _, l := range topics.Largest {
		names = append(names, fmt.Sprint(l.Name[len("persistent://public/default/"):], l.BacklogBytes))
	}

	if fmt.Sprint(names) != "[large30 middle20]" {
		t.Errorf("largest backlogs = %v, want [large30 middle20]", names)
	}

	if got.Disk.LiveBytes != 51 || got.Disk.Commits == 0 || got.Disk.RecoveryNotes == nil {
		t.Errorf("unexpected disk status %+v", got.Disk)
	}

	if len(got.Memory.Shares) != 9 || got.Memory.Heap == 0 || got.Memory.System < got.Memory.Heap {
		t.Errorf("unexpected memory status %+v", got.Memory)
	}
}

func TestUnencodableStatusIsAnInternalError(t *testing.T) {
	server, _ := admintest.NewServer(t, func(o *admin.Options, _ *broker.Options) {
		// not encodable
		o.Sections = func() console.Sections { return console.Sections{Uplink: &api.Status{Rate: math.NaN()}} }
	})
	got := admintest.Do(server, http.MethodGet, console.StatusPath, "", "")
	if got.Code != http.StatusInternalServerError ||
		got.Body.String() != `{"reason":"Internal error: see the broker's log"}` {
		t.Errorf("%d %s", got.Code, got.Body)
	}
}
