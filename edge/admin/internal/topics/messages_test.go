package topics_test

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	"wayside/edge/admin/admintest"
	"wayside/wire/pulsarpb"
)

func TestPeekAndExamineMessages(t *testing.T) {
	server, _ := admintest.NewServer(t)
	topic := admintest.OpenTopic(t, server, "persistent://public/default/m")
	batch := admintest.Batch(t)
	compressed := admintest.Zlib(t, batch)
	admintest.Produce(t, topic, "maker", 0,
		admintest.Entry(t, []byte("plain"), func(m *pulsarpb.MessageMetadata) {
			m.Properties = []*pulsarpb.KeyValue{
				admintest.Property("color", "blau"), admintest.Property("ü", "\U0001F600\n"),
			}
			m.PartitionKey = proto.String("k\r\n0")
			m.EventTime = proto.Uint64(1_600_000_000_000)
			m.UncompressedSize = proto.Uint32(5)
		}),
		admintest.Entry(t, compressed, func(m *pulsarpb.MessageMetadata) {
			m.NumMessagesInBatch = proto.Int32(2)
			m.Compression = pulsarpb.CompressionType_ZLIB.Enum()
			m.UncompressedSize = proto.Uint32(uint32(len(batch)))
		}),
		admintest.Entry(t, []byte("secret"), func(m *pulsarpb.MessageMetadata) {
			m.EncryptionKeys = []*pulsarpb.EncryptionKeys{{Key: proto.String("k"), Value: []byte("v")}}
		}),
		"no entry at all",
		admintest.Entry(t, []byte("not zlib"), func(m *pulsarpb.MessageMetadata) {
			m.Compression = pulsarpb.CompressionType_ZLIB.Enum()
			m.UncompressedSize = proto.Uint32(9)
		}),
	).Close(nil)
	admintest.MustDo(t, server, http.MethodPut, "/admin/v2/persistent/public/default/m/subscription/s", `"earliest"`,
		http.StatusNoContent)
	ledger := topic.Ledgers().Open.Ledger
	for _, test := range []struct {
		rest   string
		status int
		body   string
		header map[string]string
	}{
		{"/subscription/s/position/1", 200, "plain", map[string]string{
			"Message-Id":        fmt.Sprint(ledger, ":0"),
			"Publish-Time":      "2023-11-14T22:13:20Z",
			"Event-Time":        "2020-09-13T12:26:40Z",
			"Producer-Name":     "maker",
			"Sequence-Id":       "7",
			"Is-Encrypted":      "false",
			"Txn-Uncommitted":   "false",
			"Partition-Key":     "k  0",
			"Uncompressed-Size": "5",
			"PROPERTY":          `{"color":"blau","\u00fc":"\ud83d\ude00\n"}`,
		}},
		{"/subscription/s/position/2", 200, string(batch), map[string]string{
			"Message-Id":        fmt.Sprint(ledger, ":1"),
			"Num-Batch-Message": "2",
			"Batch-Size":        fmt.Sprint(10 + len(compressed)),
			"PROPERTY":          `{"n":"0"}`,
		}},
		{"/subscription/s/position/3", 200, "secret", map[string]string{"Is-Encrypted": "true"}},
		{"/subscription/s/position/4", 422, `{"reason":"Message cannot be decoded"}`, nil},
		{"/subscription/s/position/5", 422, `{"reason":"Message cannot be decoded"}`, nil},
		{"/subscription/s/position/6", 404, `{"reason":"Message not found"}`, nil},
		{"/subscription/s/position/0", 404, `{"reason":"Message not found"}`, nil},
		{"/subscription/s/position/-1", 404, `{"reason":"Message not found"}`, nil},
		{"/subscription/s/position/x", 404, `{"reason":"Message not found"}`, nil},
		{"/subscription/none/position/1", 200, "plain", nil}, // as if it started at the earliest entry
		{"/subscription/none/position/7", 404, `{"reason":"Message not found"}`, nil},
		{
			fmt.Sprintf("/ledger/%d/entry/0", ledger), 200, "plain",
			map[string]string{"Message-Id": fmt.Sprint(ledger, ":0")},
		},
		{fmt.Sprintf("/ledger/%d/entry/99", ledger), 404, `{"reason":"Message id not found"}`, nil},
		{"/ledger/999/entry/0", 404, `{"reason":"Message id not found"}`, nil},
		{"/ledger/x/entry/0", 404, `{"reason":"Message not found"}`, nil},
		{"/examinemessage?initialPosition=earliest&messagePosition=2", 200, string(batch), nil},
		{"/examinemessage?initialPosition=latest&messagePosition=3", 200, "secret", nil},
		{"/examinemessage?messagePosition=100", 200, "plain", nil},
		{"/examinemessage?messagePosition=-100", 422, `{"reason":"Message cannot be decoded"}`, nil},
		{"/examinemessage?messagePosition=x", 404, `{"reason":"Message not found"}`, nil},
	} {
		got := admintest.Do(server, http.MethodGet, "/admin/v2/persistent/public/default/m"+test.rest, "", "")
		if got.Code != test.status || got.Body.String() != test.body {
			t.Errorf("%s: %d %q, want %d %q", test.rest, got.Code, got.Body, test.status, test.body)
		}

		for name, want := range test.header {
			actual := strings.Join(got.Header()["X-Pulsar-"+name], "|")
			if actual != want { // with this exact capitalization
				t.Errorf("%s: %s is %q, want %q", test.rest, name, actual, want)
			}
		}

		var properties map[string]string
		spelled := "PROPERTY" // pulsar-admin's capitalization, not Go's canonical one
		text := strings.Join(got.Header()["X-Pulsar-"+spelled], "")
		if text != "" && json.Unmarshal([]byte(text), &properties) != nil {
			t.Errorf("%s: properties are not JSON: %s", test.rest, text)
		}
	}
}

func TestPeekOnPartitionedAndMissingTopics(t *testing.T) {
	server, _ := admintest.NewServer(t)
	admintest.MustDo(t, server, http.MethodPut, "/admin/v2/persistent/public/default/p/partitions", "2",
		http.StatusNoContent)
	admintest.MustDo(t, server, http.MethodPut, "/admin/v2/persistent/public/default/p/subscription/s", "",
		http.StatusNoContent)

	for path, want := range map[string]string{
		"p/subscription/s/position/1":             `405 {"reason":"Peek messages on a partitioned topic is not allowed"}`,
		"p/examinemessage":                        `405 {"reason":"Examine messages on a partitioned topic is not allowed, please try examine message on specific topic partition"}`,
		"p-partition-0/examinemessage":            `412 {"reason":"Could not examine messages due to the total message is zero"}`,
		"none/subscription/s/position/1":          `404 {"reason":"Topic persistent://public/default/none not found"}`,
		"none/ledger/1/entry/0":                   `404 {"reason":"Topic persistent://public/default/none not found"}`,
		"p-partition-0/subscription/s/position/1": `404 {"reason":"Message not found"}`,
	} {
		got := admintest.Do(server, http.MethodGet, "/admin/v2/persistent/public/default/"+path, "", "")
		if actual := strings.TrimSpace(fmt.Sprint(got.Code, " ", got.Body)); actual != want {
			t.Errorf("%s: %s, want %s", path, actual, want)
		}
	}
}

func TestPeekBeyondEndIsNotFound(t *testing.T) {
	server, _ := admintest.NewServer(t)
	topic := admintest.OpenTopic(t, server, "persistent://public/default/t")
	admintest.MustDo(t, server, http.MethodPut, "/admin/v2/persistent/public/default/t/subscription/s", `"earliest"`,
		http.StatusNoContent)
	admintest.Produce(t, topic, "maker", 0, admintest.Entry(t, []byte("one"), nil),
		admintest.Entry(t, []byte("two"), nil)).Close(nil)

	for n, want := range map[int]int{
		1:    http.StatusOK,
		2:    http.StatusOK,
		3:    http.StatusNotFound,
		1000: http.StatusNotFound,
	} {
		got := admintest.Do(server, http.MethodGet,
			fmt.Sprintf("/admin/v2/persistent/public/default/t/subscription/s/position/%d", n), "", "")
		if got.Code != want {
			t.Errorf("position %d: unexpected status %d", n, got.Code)
		}
	}
}

// stalledWriter is a client that does not read the response until resume is closed.
type stalledWriter struct {
	*httptest.ResponseRecorder
	writing, resume chan struct{}
}

func (w stalledWriter) Write(b []byte) (int, error) {
	close(w.writing)
	<-w.resume
	return w.ResponseRecorder.Write(b)
}

func TestPeekHoldsOneLargeEntryAtATime(t *testing.T) {
	const size, url = 6_200_000, "http://localhost/admin/v2/persistent/public/default/m/examinemessage"
	server, _ := admintest.NewServer(t)
	admintest.Produce(t, admintest.OpenTopic(t, server, "persistent://public/default/m"), "maker", 0,
		admintest.ZlibEntry(t, size)).Close(nil)
	first := stalledWriter{httptest.NewRecorder(), make(chan struct{}), make(chan struct{})}
	done := make(chan struct{})
	go func() {
		defer close(done)

		server.ServeHTTP(first, httptest.NewRequest(http.MethodGet, url, nil))
	}()
	<-first.writing
	ctx, cancel := context.WithTimeout(t.Context(), 50*time.Millisecond)
	defer cancel()

	second := httptest.NewRecorder()
	server.ServeHTTP(second, httptest.NewRequestWithContext(ctx, http.MethodGet, url, nil))
	if second.Body.Len() == size {
		t.Error("a second entry was decompressed while the first was still being written")
	}

	close(first.resume)
	<-done
	third := httptest.NewRecorder()
	server.ServeHTTP(third, httptest.NewRequest(http.MethodGet, url, nil))
	if first.Body.Len() != size || third.Body.Len() != size {
		t.Errorf("got %d and %d bytes, want %d", first.Body.Len(), third.Body.Len(), size)
	}
}

func TestBacklogEndpoints(t *testing.T) {
	server, _ := admintest.NewServer(t)
	topic := admintest.OpenTopic(t, server, "persistent://public/default/i")
	admintest.Produce(t, topic, "maker", 0, admintest.Entry(t, []byte("one"), nil),
		admintest.Entry(t, []byte("two"), nil), admintest.Entry(t, []byte("three"), nil)).Close(nil)
	const at = "/admin/v2/persistent/public/default/i"
	admintest.MustDo(t, server, http.MethodPut, at+"/subscription/s",
		`{"ledgerId":-1,"entryId":-1,"properties":{"a":"b"}}`, http.StatusNoContent)
	admintest.MustDo(t, server, http.MethodPost, at+"/subscription/s/skip/1", "", http.StatusNoContent)
	_, _, bytes := topic.Ledgers().Totals()
	for _, test := range []struct{ method, path, body, want string }{
		{"GET", "/messageid/0", "", `{"ledgerId":L,"entryId":0,"partitionIndex":-1,"batchIndex":-1,"batchSize":0}`},
		{
			"GET", "/messageid/99999999999999", "",
			`{"ledgerId":L,"entryId":3,"partitionIndex":-1,"batchIndex":-1,"batchSize":0}`,
		},
		{"PUT", "/backlogSize", `{"ledgerId":-1,"entryId":-1}`, fmt.Sprint(bytes)},
		{"PUT", "/backlogSize", `{"ledgerId":L,"entryId":2}`, "0"},
		{
			"POST",
			"/subscription/s/analyzeBacklog",
			"",
			`{"aborted":false,"entries":2,"filterAcceptedEntries":2,"filterAcceptedMessages":2,"filterRejectedEntries":0,` +
				`"filterRejectedMessages":0,"filterRescheduledEntries":0,"filterRescheduledMessages":0,"firstMessageId":"L:1","lastMessageId":"L:2","messages":2}`,
		},
		{"GET", "/subscription/s/properties", "", `{"a":"b"}`},
		{"PUT", "/subscription/s/properties", `{"c":"d"}`, ""},
		{"GET", "/subscription/s/properties", "", `{"c":"d"}`},
		{"DELETE", "/truncate", "", ""},
		{"PUT", "/backlogSize", `{"ledgerId":-1,"entryId":-1}`, "0"},
	} {
		ledger := strings.NewReplacer("L", fmt.Sprint(topic.Ledgers().At(0).Ledger))
		got := admintest.Do(server, test.method, at+test.path, "", ledger.Replace(test.body))
		if want := ledger.Replace(test.want); got.Code >= 300 || got.Body.String() != want {
			t.Errorf("%s %s %s: %d %s\nwant %s", test.method, test.path, test.body, got.Code, got.Body, want)
		}
	}
}
