package topics_test

import (
	"bytes"
	"encoding/json"
	"fmt"
	"net/http"
	"os"
	"regexp"
	"strings"
	"testing"

	"wayside/edge"
	"wayside/edge/admin"
	"wayside/edge/admin/admintest"
	"wayside/edge/admin/internal/topics"
	"wayside/edge/admin/rest"
	"wayside/edge/broker"
)

// The files in testdata are the responses of Pulsar 4.0.7 for a topic with a producer, consumers of
// every type and a reader. The values may differ, but the fields and their order must match at
// every level.

func TestStatsFieldsMatchPulsar(t *testing.T) {
	server, _ := admintest.NewServer(t, func(_ *admin.Options, bo *broker.Options) { bo.Deduplication = true })
	topic := admintest.OpenTopic(t, server, "persistent://public/default/t")
	admintest.AttachClients(t, topic)
	checkSameFields(t, "testdata/stats-clients.json",
		withoutNewerFields(admintest.Get(t, server, "/admin/v2/persistent/public/default/t/stats")))
	checkSameFields(t, "testdata/internal-clients.json",
		admintest.Get(t, server, "/admin/v2/persistent/public/default/t/internalStats"))
}

// withoutNewerFields removes the fields that Pulsar added after 4.0.
func withoutNewerFields(stats []byte) []byte {
	return regexp.MustCompile(`,"(topicCreation|lastPublish)TimeStamp":\d+`).ReplaceAll(stats, nil)
}

func TestStatsOfEmptyTopic(t *testing.T) {
	server, _ := admintest.NewServer(t, func(_ *admin.Options, bo *broker.Options) { bo.Deduplication = true })
	admintest.OpenTopic(t, server, "persistent://public/default/e")
	want := readCompactJSON(t, "testdata/stats-empty.json")
	got := withoutNewerFields(admintest.Get(t, server, "/admin/v2/persistent/public/default/e/stats"))
	if string(got) != want {
		t.Errorf("response differs:\n got %s\nwant %s", got, want)
	}
}

func TestPartitionedStats(t *testing.T) {
	server, _ := admintest.NewServer(t, func(_ *admin.Options, bo *broker.Options) { bo.Deduplication = true })
	admintest.MustDo(t, server, http.MethodPut, "/admin/v2/persistent/public/default/p/partitions", "2",
		http.StatusNoContent)
	admintest.MustDo(t, server, http.MethodPut, "/admin/v2/persistent/public/default/p/subscription/s", "",
		http.StatusNoContent)
	admintest.Produce(t, admintest.OpenTopic(t, server, "persistent://public/default/p-partition-0"),
		"a", 0, "one").Close(nil)
	admintest.Produce(t, admintest.OpenTopic(t, server, "persistent://public/default/p-partition-1"), "a", 0, "one",
		"two", "three").Close(nil)
	path := "/admin/v2/persistent/public/default/p/partitioned-stats"
	got := admintest.Get(t, server, path)
	checkSameFields(t, "testdata/stats-partitioned.json", withoutNewerFields(got))
	var sum struct {
		MsgInCounter  int64
		Subscriptions map[string]struct{ MsgBacklog, BacklogSize int64 }
		Partitions    map[string]json.RawMessage
	}
	if err := json.Unmarshal(got, &sum); err != nil {
		t.Fatal(err)
	}

	s := sum.Subscriptions["s"]
	if sum.MsgInCounter != 4 || s.MsgBacklog != 4 || s.BacklogSize != 14 || len(sum.Partitions) != 2 {
		t.Errorf("unexpected sums in %s", got)
	}

	sum.Partitions = nil
	err := json.Unmarshal(admintest.Get(t, server, path+"?perPartition=false"), &sum)
	if err != nil || sum.Partitions == nil || len(sum.Partitions) != 0 {
		t.Errorf("partitions = %v, %v; want an empty object", sum.Partitions, err)
	}
}

func TestPartitionedStatsCountAClientOnce(t *testing.T) {
	server, _ := admintest.NewServer(t)
	admintest.MustDo(t, server, http.MethodPut, "/admin/v2/persistent/public/default/p/partitions", "2",
		http.StatusNoContent)
	// consumers attach in any order, and not to every partition
	for i, names := range [][]string{{"a", "b", "b"}, {"b", "a"}} {
		topic := admintest.OpenTopic(t, server, fmt.Sprintf("persistent://public/default/p-partition-%d", i))
		for _, name := range names {
			admintest.Subscribe(t, topic, edge.SubscribeOptions{
				Name:     "s",
				Consumer: name,
				Type:     edge.Shared,
				Durable:  true,
				Initial:  edge.InitialEarliest,
			}, 0)
		}

		admintest.Produce(t, topic, fmt.Sprintf("made-%d", i), 0)
		admintest.Produce(t, topic, fmt.Sprintf("up-%d", i), 0)
	}

	var got topics.TopicStats
	response := admintest.Get(t, server, "/admin/v2/persistent/public/default/p/partitioned-stats?perPartition=false")
	if err := json.Unmarshal(response, &got); err != nil {
		t.Fatal(err)
	}

	seen := ""
	for _, c := range got.Subscriptions["s"].Consumers {
		seen += fmt.Sprint(c.Name, c.Permits, " ")
	}

	if want := "a2000 b2000 b1000 "; seen != want || len(got.Publishers) != 2 {
		t.Errorf("consumers %q, want %q, and %d producers, want 2", seen, want, len(got.Publishers))
	}

	for _, member := range []string{
		"address", "connectedSince", "clientVersion", `"metadata":{}`, "producerName", "accessMode",
	} {
		if strings.Contains(string(response), member) {
			t.Errorf("the sum contains the per-connection field %q: %s", member, response)
		}
	}
}

func TestStatsValues(t *testing.T) {
	server, _ := admintest.NewServer(t)
	topic := admintest.OpenTopic(t, server, "persistent://public/default/v")
	admintest.Produce(t, topic, "maker", 5, "abcde", "fghij")
	c, r := admintest.Subscribe(t, topic, edge.SubscribeOptions{
		Name:     "s",
		Consumer: "c",
		Type:     edge.Shared,
		Durable:  true,
		Initial:  edge.InitialEarliest,
	}, 2)
	done := make(chan error, 1)
	c.Ack([]edge.AckID{{Position: r.Deliveries[1].Entry.Position}}, false, func(err error) { done <- err })
	if err := <-done; err != nil {
		t.Fatal(err)
	}

	var got topics.TopicStats
	err := json.Unmarshal(admintest.Get(t, server, "/admin/v2/persistent/public/default/v/stats"), &got)
	if err != nil {
		t.Fatal(err)
	}

	s := got.Subscriptions["s"]
	for what, ok := range map[string]bool{
		"messages in":   got.MessagesIn == 10,
		"bytes in":      got.BytesIn == 10,
		"storage":       got.StorageSize == 10,
		"deduplication": got.DeduplicationStatus == "Disabled",
		"publisher": len(got.Publishers) == 1 && got.Publishers[0].Name == "maker" &&
			got.Publishers[0].Address == "/127.0.0.1:57704" && got.Publishers[0].Metadata["role"] == "sensor",
		"type":         s.Type == "Shared",
		"backlog":      s.Backlog == 1,
		"messages out": s.MessagesOut == 10,
		"unacked":      s.Unacked == 5,
		"holes":        s.AckedRanges == 1 && got.AckedRanges == 1,
		"last ack":     s.LastAcked > 0,
		"consumer": len(s.Consumers) == 1 && s.Consumers[0].Name == "c" && s.Consumers[0].Permits == 990 &&
			s.Consumers[0].Unacked == 5,
		"consumer's ack": len(s.Consumers) == 1 && s.Consumers[0].LastAckedTime > "2020",
		"never acked":    rest.FormatMillis(0) == "1970-01-01T00:00:00Z",
		"owner":          got.OwnerBroker == "broker.test:8080",
		"individual ranges": strings.Contains(string(admintest.Get(t, server,
			"/admin/v2/persistent/public/default/v/internalStats")),
			fmt.Sprintf(`"individuallyDeletedMessages":"[(%d:0..%d:1]]"`, r.Deliveries[1].Entry.Position.Ledger,
				r.Deliveries[1].Entry.Position.Ledger)),
	} {
		if !ok {
			t.Errorf("%s is wrong", what)
		}
	}

	query := "/stats?excludePublishers=true&excludeConsumers=true&subscriptionBacklogSize=false&unknown=1"
	short := string(admintest.Get(t, server, "/admin/v2/persistent/public/default/v"+query))

	for _, want := range []string{`"publishers":[]`, `"consumers":[]`, `"backlogSize":-1`, `"msgBacklog":1`} {
		if !strings.Contains(short, want) {
			t.Errorf("%s is not in %s", want, short)
		}
	}
}

func readCompactJSON(t testing.TB, file string) string {
	t.Helper()
	raw, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}

	var out bytes.Buffer
	if err := json.Compact(&out, raw); err != nil {
		t.Fatal(err)
	}

	return out.String()
}

// checkSameFields compares the names and the order of all fields, except for map keys.
func checkSameFields(t *testing.T, file string, got []byte) {
	t.Helper()
	want := fieldsByPath(t, []byte(readCompactJSON(t, file)))
	actual := fieldsByPath(t, got)
	delete(want, "/cursors/pulsar.dedup") // deduplication uses no cursor here

	for path, names := range want {
		if actual[path] == "" {
			t.Errorf("%s: no object at %s", file, path)
		} else if actual[path] != names {
			t.Errorf("%s: at %s\n got %s\nwant %s", file, path, actual[path], names)
		}
	}
}

// mapFields are the fields whose values are maps, so that their keys are data.
var mapFields = map[string]bool{
	"subscriptions":          true,
	"partitions":             true,
	"cursors":                true,
	"metadata":               true,
	"subscriptionProperties": true,
	"properties":             true,
}

// fieldsByPath returns the field names, in order, of every object in a JSON value. The elements of
// an array, and all partitions, share one path, for which the last object counts. Each subscription
// has a separate path, because the types have different fields.
func fieldsByPath(t *testing.T, raw []byte) map[string]string {
	t.Helper()
	all := map[string]string{}
	walk(t, json.NewDecoder(bytes.NewReader(raw)), "", "", all)
	return all
}

func walk(t *testing.T, d *json.Decoder, path, name string, all map[string]string) {
	t.Helper()
	token, err := d.Token()
	if err != nil {
		t.Fatal(err)
	}

	switch token {
	case json.Delim('{'):
		var names []string
		for d.More() {
			key, err := d.Token()
			if err != nil {
				t.Fatal(err)
			}

			names = append(names, key.(string))
			next := key.(string)
			if name == "partitions" {
				next = "*"
			}

			walk(t, d, path+"/"+next, next, all)
		}

		if !mapFields[name] && len(names) > 0 {
			all[path] = strings.Join(names, " ")
		}

		_, err = d.Token()
	case json.Delim('['):
		for d.More() {
			walk(t, d, path+"[]", "", all)
		}

		_, err = d.Token()
	}

	if err != nil {
		t.Fatal(err)
	}
}

func TestCountersSurviveUnloading(t *testing.T) {
	server, _ := admintest.NewServer(t)
	const name = "persistent://public/default/t"
	want := func(when string, n float64) {
		t.Helper()
		families := admintest.Scrape(t, server) // first, because a stats request loads the topic
		for _, metric := range []string{"pulsar_in_messages_total", "pulsar_out_messages_total"} {
			if got, _ := admintest.MetricValue(families[metric], "topic="+name); got != n {
				t.Errorf("%s: %s is %v, want %v", when, metric, got, n)
			}
		}

		var stats struct {
			MsgInCounter, MsgOutCounter float64
			Subscriptions               map[string]struct{ MsgOutCounter float64 }
		}
		if err := json.Unmarshal(admintest.Get(t, server, admintest.TopicPath+"/stats"), &stats); err != nil {
			t.Fatal(err)
		}

		if stats.MsgInCounter != n || stats.MsgOutCounter != n || stats.Subscriptions["s"].MsgOutCounter != n {
			t.Errorf("%s: stats %+v, want %v for each", when, stats, n)
		}
	}
	for round := range 2 {
		topic := admintest.OpenTopic(t, server, name)
		admintest.MustDo(t, server, http.MethodPost, admintest.NamespacePath+"/clearBacklog", "", http.StatusNoContent)
		admintest.MustDo(t, server, http.MethodPut, admintest.TopicPath+"/subscription/s", "",
			[]int{http.StatusNoContent, http.StatusConflict}[round])
		admintest.Produce(t, topic, "p", 0, "a", "b").Close(nil)
		admintest.Subscribe(t, topic, edge.SubscribeOptions{Name: "s", Durable: true}, 2)
		admintest.MustDo(t, server, http.MethodPut, admintest.TopicPath+"/unload", "", http.StatusNoContent)
		want("after unloading", float64(2*round+2))
	}

	admintest.MustDo(t, server, http.MethodDelete, admintest.TopicPath, "", http.StatusNoContent)
	admintest.OpenTopic(t, server, name)
	want("in a new topic of the same name", 0)
}
