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
	"wayside/edge/admin/internal/admintest"
	"wayside/edge/admin/internal/topics"
	"wayside/edge/admin/rest"
	"wayside/edge/broker"
)

// The objects in testdata were answered by 4.0.7 for a topic with a producer, consumers
// of all types and a reader. Ours for the like have to have the same members in the same
// order, deep down, whatever the values.

func TestStatsMembers(t *testing.T) {
	server, _ := admintest.NewServer(t, func(_ *admin.Options, eo *broker.Options) { eo.Deduplication = true })
	topic := admintest.OpenTopic(t, server, "persistent://public/default/t")
	admintest.AttachClients(t, topic)
	sameMembers(t, "testdata/stats-clients.json", ofOld(admintest.Get(t, server, "/admin/v2/persistent/public/default/t/stats")))
	sameMembers(t, "testdata/internal-clients.json", admintest.Get(t, server, "/admin/v2/persistent/public/default/t/internalStats"))
}

// ofOld takes out what versions after 4.0 have added.
func ofOld(stats []byte) []byte {
	return regexp.MustCompile(`,"(topicCreation|lastPublish)TimeStamp":\d+`).ReplaceAll(stats, nil)
}

func TestStatsOfEmptyTopic(t *testing.T) {
	server, _ := admintest.NewServer(t, func(_ *admin.Options, eo *broker.Options) { eo.Deduplication = true })
	admintest.OpenTopic(t, server, "persistent://public/default/e")
	want := compact(t, "testdata/stats-empty.json")
	got := ofOld(admintest.Get(t, server, "/admin/v2/persistent/public/default/e/stats"))
	if string(got) != want {
		t.Errorf("to the byte\n got %s\nwant %s", got, want)
	}
}

func TestPartitionedStats(t *testing.T) {
	server, _ := admintest.NewServer(t, func(_ *admin.Options, eo *broker.Options) { eo.Deduplication = true })
	admintest.MustDo(t, server, http.MethodPut, "/admin/v2/persistent/public/default/p/partitions", "2", http.StatusNoContent)
	admintest.MustDo(t, server, http.MethodPut, "/admin/v2/persistent/public/default/p/subscription/s", "", http.StatusNoContent)
	admintest.Produce(t, admintest.OpenTopic(t, server, "persistent://public/default/p-partition-0"), "a", 0, "one").Close(nil)
	admintest.Produce(t, admintest.OpenTopic(t, server, "persistent://public/default/p-partition-1"), "a", 0, "one", "two", "three").Close(nil)
	path := "/admin/v2/persistent/public/default/p/partitioned-stats"
	got := admintest.Get(t, server, path)
	sameMembers(t, "testdata/stats-partitioned.json", ofOld(got))
	var sum struct {
		MsgInCounter  int64
		Subscriptions map[string]struct{ MsgBacklog, BacklogSize int64 }
		Partitions    map[string]json.RawMessage
	}
	if err := json.Unmarshal(got, &sum); err != nil {
		t.Fatal(err)
	}
	if s := sum.Subscriptions["s"]; sum.MsgInCounter != 4 || s.MsgBacklog != 4 || s.BacklogSize != 14 || len(sum.Partitions) != 2 {
		t.Errorf("sums are wrong: %s", got)
	}
	sum.Partitions = nil
	if err := json.Unmarshal(admintest.Get(t, server, path+"?perPartition=false"), &sum); err != nil || sum.Partitions == nil || len(sum.Partitions) != 0 {
		t.Errorf("partitions are to be left out, but the member stays: %v, %v", sum.Partitions, err)
	}
}

func TestPartitionedStatsCountAClientOnce(t *testing.T) {
	server, _ := admintest.NewServer(t)
	admintest.MustDo(t, server, http.MethodPut, "/admin/v2/persistent/public/default/p/partitions", "2", http.StatusNoContent)
	for i, names := range [][]string{{"a", "b", "b"}, {"b", "a"}} { // they come in any order, and not to all at once
		topic := admintest.OpenTopic(t, server, fmt.Sprintf("persistent://public/default/p-partition-%d", i))
		for _, name := range names {
			admintest.Subscribe(t, topic, edge.SubscribeOptions{Name: "s", Consumer: name, Type: edge.Shared, Durable: true, Initial: edge.InitialEarliest}, 0)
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
	for _, member := range []string{"address", "connectedSince", "clientVersion", `"metadata":{}`, "producerName", "accessMode"} {
		if strings.Contains(string(response), member) {
			t.Errorf("%q of one connection is in the sum: %s", member, response)
		}
	}
}

func TestStatsValues(t *testing.T) {
	server, _ := admintest.NewServer(t)
	topic := admintest.OpenTopic(t, server, "persistent://public/default/v")
	admintest.Produce(t, topic, "maker", 5, "abcde", "fghij")
	c, r := admintest.Subscribe(t, topic, edge.SubscribeOptions{Name: "s", Consumer: "c", Type: edge.Shared, Durable: true, Initial: edge.InitialEarliest}, 2)
	done := make(chan error, 1)
	c.Ack([]edge.AckID{{Position: r.Deliveries[1].Entry.Position}}, false, func(err error) { done <- err })
	if err := <-done; err != nil {
		t.Fatal(err)
	}
	var got topics.TopicStats
	if err := json.Unmarshal(admintest.Get(t, server, "/admin/v2/persistent/public/default/v/stats"), &got); err != nil {
		t.Fatal(err)
	}
	s := got.Subscriptions["s"]
	for what, ok := range map[string]bool{
		"messages in":       got.MessagesIn == 10,
		"bytes in":          got.BytesIn == 10,
		"storage":           got.StorageSize == 10,
		"deduplication":     got.DeduplicationStatus == "Disabled",
		"publisher":         len(got.Publishers) == 1 && got.Publishers[0].Name == "maker" && got.Publishers[0].Address == "/127.0.0.1:57704" && got.Publishers[0].Metadata["role"] == "sensor",
		"type":              s.Type == "Shared",
		"backlog":           s.Backlog == 1,
		"messages out":      s.MessagesOut == 10,
		"unacked":           s.Unacked == 5,
		"holes":             s.AckedRanges == 1 && got.AckedRanges == 1,
		"last ack":          s.LastAcked > 0,
		"consumer":          len(s.Consumers) == 1 && s.Consumers[0].Name == "c" && s.Consumers[0].Permits == 990 && s.Consumers[0].Unacked == 5,
		"consumer's ack":    len(s.Consumers) == 1 && s.Consumers[0].LastAckedTime > "2020",
		"never acked":       rest.FormatMillis(0) == "1970-01-01T00:00:00Z",
		"owner":             got.OwnerBroker == "broker.test:8080",
		"individual ranges": strings.Contains(string(admintest.Get(t, server, "/admin/v2/persistent/public/default/v/internalStats")), fmt.Sprintf(`"individuallyDeletedMessages":"[(%d:0..%d:1]]"`, r.Deliveries[1].Entry.Position.Ledger, r.Deliveries[1].Entry.Position.Ledger)),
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

func compact(t testing.TB, file string) string {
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

// sameMembers compares names and order of all members, with names that are data left out.
func sameMembers(t *testing.T, file string, got []byte) {
	t.Helper()
	want, current := members(t, []byte(compact(t, file))), members(t, got)
	delete(want, "/cursors/pulsar.dedup") // deduplication needs no cursor here
	for path, names := range want {
		if current[path] == "" {
			t.Errorf("%s: nothing at %s", file, path)
		} else if current[path] != names {
			t.Errorf("%s: at %s\n got %s\nwant %s", file, path, current[path], names)
		}
	}
}

// byName are objects whose members are named by the data; each may be any of them.
var byName = map[string]bool{
	"subscriptions": true, "partitions": true, "cursors": true, "metadata": true, "subscriptionProperties": true, "properties": true,
}

// members lists, for every place in a JSON value, the members there in order. In lists
// and in objects by name the places are merged: the last one counts, but those of
// subscriptions keep their names, since their types have different members.
func members(t *testing.T, raw []byte) map[string]string {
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
		if !byName[name] && len(names) > 0 {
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
		families := admintest.Scrape(t, server) // first, because stats load the topic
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
		admintest.MustDo(t, server, http.MethodPut, admintest.TopicPath+"/subscription/s", "", []int{http.StatusNoContent, http.StatusConflict}[round])
		admintest.Produce(t, topic, "p", 0, "a", "b").Close(nil)
		admintest.Subscribe(t, topic, edge.SubscribeOptions{Name: "s", Durable: true}, 2)
		admintest.MustDo(t, server, http.MethodPut, admintest.TopicPath+"/unload", "", http.StatusNoContent)
		want("after unloading", float64(2*round+2))
	}
	admintest.MustDo(t, server, http.MethodDelete, admintest.TopicPath, "", http.StatusNoContent)
	admintest.OpenTopic(t, server, name)
	want("in a new topic of the same name", 0)
}
