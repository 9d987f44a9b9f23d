package topics_test

import (
	"net/http"
	"strings"
	"testing"
	"time"

	"wayside/edge"
	"wayside/edge/admin"
	"wayside/edge/admin/admintest"
	"wayside/edge/broker"
)

func TestOnlyDeclaredPartitionsCanBeCreated(t *testing.T) {
	server, _ := admintest.NewServer(t, func(*admin.Options, *broker.Options) {})
	const topic = "/admin/v2/persistent/public/default/p"
	for _, c := range []struct {
		method, path, body string
		status             int
	}{
		{"PUT", topic + "/partitions", "3", 204},
		{"DELETE", topic + "-partition-2", "", 204},
		{"PUT", topic + "-partition-2", "", 204},
		{"PUT", topic + "-partition-3", "", 412},
		{"PUT", topic + "-partition-x/partitions", "1", 412}, // not a partition name, but it contains "-partition-"
	} {
		if got := admintest.Do(server, c.method, c.path, "application/json", c.body); got.Code != c.status {
			t.Errorf("%s %s: %d %s, want %d", c.method, c.path, got.Code, got.Body, c.status)
		}
	}
}

// The responses are those of Pulsar 4.0.7.
func TestTrim(t *testing.T) {
	server, _ := admintest.NewServer(t)
	base := "/admin/v2/persistent/public/default/"
	topic := admintest.OpenTopic(t, server, "persistent://public/default/trimmed")
	admintest.Produce(t, topic, "p", 0, "a", "b")
	admintest.MustDo(t, server, http.MethodPut, base+"parts/partitions", "2", http.StatusNoContent)

	for _, name := range []string{"trimmed", "parts", "parts-partition-1"} {
		if body := admintest.MustDo(t, server, http.MethodPost, base+name+"/trim", "", http.StatusOK); len(body) > 0 {
			t.Errorf("%s: %s", name, body)
		}
	}

	if n, _, _ := topic.Ledgers().Totals(); n != 0 {
		t.Errorf("%d entries remain after the trim, want 0", n)
	}

	admintest.MustDo(t, server, http.MethodPost, base+"none/trim", "", http.StatusNotFound)
	admintest.OpenTopic(t, server, "non-persistent://public/default/fleeting")
	admintest.MustDo(t, server, http.MethodPost, "/admin/v2/non-persistent/public/default/fleeting/trim", "",
		http.StatusMethodNotAllowed)
}

func TestLastMessageID(t *testing.T) {
	server, _ := admintest.NewServer(t)
	topic := admintest.OpenTopic(t, server, "persistent://public/default/l")
	path := "/admin/v2/persistent/public/default/l/lastMessageId"
	got := string(admintest.Get(t, server, path))
	if !strings.Contains(got, `"entryId":-1,"partitionIndex":-1,"batchIndex":-1,"batchSize":0}`) {
		t.Errorf("empty topic: %s", got)
	}

	admintest.Produce(t, topic, "single", 0, "a").Close(nil)
	if got := string(admintest.Get(t, server, path)); !strings.HasSuffix(got,
		`"entryId":0,"partitionIndex":-1,"batchIndex":-1,"batchSize":0}`) {
		t.Errorf("single message: %s", got)
	}

	admintest.Produce(t, topic, "batch", 5, "b").Close(nil)
	want := `"entryId":1,"partitionIndex":-1,"batchIndex":4,"batchSize":0,"outstandingAcksInSameBatch":0,"originalBatchSize":0}`
	if got := string(admintest.Get(t, server, path)); !strings.HasSuffix(got, want) {
		t.Errorf("batch: %s", got)
	}
}

// singleKeyCodec treats every entry as one message with the same key.
type singleKeyCodec struct{}

func (singleKeyCodec) Keys(data []byte, visit func(edge.MessageKey)) error {
	visit(edge.MessageKey{Key: []byte("k"), HasKey: true})
	return nil
}

func (singleKeyCodec) FilterBatch(data []byte, _ func(int) bool) ([]byte, error) { return data, nil }

func TestCompaction(t *testing.T) {
	server, _ := admintest.NewServer(t, func(_ *admin.Options, o *broker.Options) { o.BatchCodec = singleKeyCodec{} })
	topic := admintest.OpenTopic(t, server, "persistent://public/default/c")
	admintest.Produce(t, topic, "p", 0, "0", "1", "2").Close(nil)
	admintest.MustDo(t, server, http.MethodPut, "/admin/v2/persistent/public/default/pt/partitions", "2",
		http.StatusNoContent)
	base := "/admin/v2/persistent/public/default/"
	status := func(name string) string {
		return strings.TrimSpace(string(admintest.MustDo(t, server, http.MethodGet,
			base+name+"/compaction", "", http.StatusOK)))
	}
	const never, good = `{"status":"NOT_RUN","lastError":""}`, `{"status":"SUCCESS","lastError":""}`
	if got := status("c"); got != never {
		t.Errorf("status before compaction = %s, want NOT_RUN", got)
	}

	awaitSuccess := func(name string) {
		t.Helper()

		for deadline := time.Now().Add(10 * time.Second); strings.Contains(status(name), "RUNNING"); {
			if time.Now().After(deadline) {
				t.Fatal("compaction did not finish")
			}
		}

		if got := status(name); got != good {
			t.Errorf("status of %s after compaction = %s, want SUCCESS", name, got)
		}
	}
	admintest.MustDo(t, server, http.MethodPut, base+"c/compaction", "", http.StatusNoContent)
	awaitSuccess("c")
	admintest.MustDo(t, server, http.MethodPut, base+"pt/compaction", "", http.StatusNoContent)
	awaitSuccess("pt-partition-0")
	awaitSuccess("pt-partition-1")
	admintest.MustDo(t, server, http.MethodGet, base+"pt/compaction", "", http.StatusNotFound)
	admintest.MustDo(t, server, http.MethodGet, base+"none/compaction", "", http.StatusNotFound)
	admintest.MustDo(t, server, http.MethodPut, base+"none/compaction", "", http.StatusNotFound)
	stats := string(admintest.Get(t, server, base+"c/stats"))
	for _, part := range []string{`"lastCompactionRemovedEventCount":2`, `"__compaction"`} {
		if !strings.Contains(stats, part) {
			t.Errorf("%s is not in %s", part, stats)
		}
	}

	all := string(admintest.Get(t, server, base+"c/internalStats"))
	if !strings.Contains(all, `"compactedLedger":{"ledgerId":0,"entries":1,`) {
		t.Errorf("no compacted ledger in %s", all)
	}
}

func TestCompactionWithoutBatchCodecFails(t *testing.T) {
	server, _ := admintest.NewServer(t)
	admintest.OpenTopic(t, server, "persistent://public/default/c")
	got := admintest.Do(server, http.MethodPut, "/admin/v2/persistent/public/default/c/compaction", "", "")
	if got.Code < 400 || got.Code >= 500 {
		t.Errorf("%d %s", got.Code, got.Body)
	}
}

// The statuses are those of Pulsar 4.0.7, which lacks only GET shadowSource of these paths.
func TestUnsupportedFeaturesCheckTheirObject(t *testing.T) {
	server, _ := admintest.NewServer(t)
	admintest.OpenTopic(t, server, "non-persistent://public/default/np")
	admintest.MustDo(t, server, http.MethodPut, admintest.TopicPath+"/subscription/s", "", http.StatusNoContent)
	admintest.MustDo(t, server, http.MethodPut, admintest.TopicPath+"p/partitions", "2", http.StatusNoContent)
	const nonPersistent, replicated = "/admin/v2/non-persistent/public/default/np", "/replicatedSubscriptionStatus"
	for request, want := range map[string]int{
		"GET " + nonPersistent + "/lastMessageId":                                   405,
		"GET " + nonPersistent + "-missing/lastMessageId":                           404,
		"GET " + nonPersistent + "/subscription/s" + replicated:                     405,
		"GET " + admintest.TopicPath + "/offload":                                   200,
		"GET " + admintest.TopicPath + "-missing/offload":                           404,
		"GET " + admintest.TopicPath + "p/offload":                                  404,
		"GET " + admintest.TopicPath + "-missing/shadowSource":                      404,
		"GET " + admintest.TopicPath + "/subscription/s" + replicated:               200,
		"GET " + admintest.TopicPath + "/subscription/no" + replicated:              404,
		"GET " + admintest.TopicPath + "-missing/subscription/s" + replicated:       404,
		"POST " + admintest.TopicPath + "/subscription/s" + replicated + ` "false"`: 204,
		"POST " + admintest.TopicPath + "/subscription/s" + replicated:              400,
		"POST " + admintest.TopicPath + "/subscription/no" + replicated + " false":  404,
		"GET /admin/v2/clusters/missing/peers":                                      404,
		"GET /admin/v2/clusters/standalone/peers":                                   200,
	} {
		parts := append(strings.SplitN(request, " ", 3), "")
		if got := admintest.Do(server, parts[0], parts[1], "", parts[2]); got.Code != want {
			t.Errorf("%s: %d %s, want %d", request, got.Code, got.Body, want)
		}
	}
}
