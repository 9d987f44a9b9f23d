package admin

import (
	"fmt"
	"net/http"
	"strings"
	"testing"
)

func TestInspect(t *testing.T) {
	server, _ := newServer(t)
	topic := open(t, server, "persistent://public/default/i")
	produce(t, topic, "maker", 0, entryOf(t, []byte("one"), nil), entryOf(t, []byte("two"), nil), entryOf(t, []byte("three"), nil)).Close(nil)
	const at = "/admin/v2/persistent/public/default/i"
	mustDo(t, server, http.MethodPut, at+"/subscription/s", `{"ledgerId":-1,"entryId":-1,"properties":{"a":"b"}}`, http.StatusNoContent)
	mustDo(t, server, http.MethodPost, at+"/subscription/s/skip/1", "", http.StatusNoContent)
	_, _, bytes := topic.Ledgers().Totals()
	for _, test := range []struct{ method, path, body, want string }{
		{"GET", "/messageid/0", "", `{"ledgerId":L,"entryId":0,"partitionIndex":-1,"batchIndex":-1,"batchSize":0}`},
		{"GET", "/messageid/99999999999999", "", `{"ledgerId":L,"entryId":3,"partitionIndex":-1,"batchIndex":-1,"batchSize":0}`},
		{"PUT", "/backlogSize", `{"ledgerId":-1,"entryId":-1}`, fmt.Sprint(bytes)},
		{"PUT", "/backlogSize", `{"ledgerId":L,"entryId":2}`, "0"},
		{"POST", "/subscription/s/analyzeBacklog", "", `{"aborted":false,"entries":2,"filterAcceptedEntries":2,"filterAcceptedMessages":2,"filterRejectedEntries":0,` +
			`"filterRejectedMessages":0,"filterRescheduledEntries":0,"filterRescheduledMessages":0,"firstMessageId":"L:1","lastMessageId":"L:2","messages":2}`},
		{"GET", "/subscription/s/properties", "", `{"a":"b"}`},
		{"PUT", "/subscription/s/properties", `{"c":"d"}`, ""},
		{"GET", "/subscription/s/properties", "", `{"c":"d"}`},
		{"DELETE", "/truncate", "", ""},
		{"PUT", "/backlogSize", `{"ledgerId":-1,"entryId":-1}`, "0"},
	} {
		ledger := strings.NewReplacer("L", fmt.Sprint(topic.Ledgers().At(0).Ledger))
		got := ask(server, test.method, at+test.path, "", ledger.Replace(test.body))
		if want := ledger.Replace(test.want); got.Code >= 300 || got.Body.String() != want {
			t.Errorf("%s %s %s: %d %s\nwant %s", test.method, test.path, test.body, got.Code, got.Body, want)
		}
	}
}
