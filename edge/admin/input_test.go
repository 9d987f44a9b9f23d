package admin

import (
	"net/http"
	"strings"
	"testing"

	"wayside/edge/broker"
	"wayside/uplink/api"
)

const (
	defaultNamespace = "/admin/v2/namespaces/public/default"
	someTopic        = "/admin/v2/persistent/public/default/t"
)

func TestMisunderstoodBodiesAreRefused(t *testing.T) {
	up, backups := &fakeUplink{}, &fakeBackups{}
	server, _ := newServer(t, func(o *Options, _ *broker.Options) { o.Uplink, o.Backups = up, backups })
	topic := open(t, server, "persistent://public/default/t")
	mustDo(t, server, http.MethodPut, someTopic+"/subscription/s", "", http.StatusNoContent)
	const publish = someTopic + "/wayside/messages"
	for _, c := range [][2]string{
		{publish, `{"celsius":21.5}`}, {publish, `{}`}, {publish, `{"payload":null}`}, {publish, `{"key":"k"}`},
		{publish, `{"payload":"x","properties":{"a":"b"}}`}, {publish, `{"payload":{"celsius":21.5}}`}, {publish, "{\"payload\":\"\xff\"}"},
		{api.Path + "/pause", `{"name":"a"}`}, {api.Path + "/pause", `{"topic":"a"}`},
		{api.Path + "/rate", `{"limit":5}`}, {api.Path + "/rate", `{"route":"a","rate":5}`}, {api.Path + "/rate", ``},
		{api.Path + "/dlq/drop", `{"id":"1:2"}`}, {BackupPath, `{"to":"/x","limit":5}`},
		{defaultNamespace + "/retention", `{"minutes":5,"size":5}`}, {someTopic + "/publishRate", `{"rate":5}`},
		{someTopic + "/subscription/s/resetcursor", `{"ledger":1,"entry":2}`}, {someTopic + "/subscription/s/expireMessages", `{"seconds":5}`},
	} {
		if got := ask(server, http.MethodPost, c[0], "", c[1]); got.Code != http.StatusBadRequest {
			t.Errorf("POST %s %s: %d %s, want 400", c[0], c[1], got.Code, got.Body)
		}
	}
	if n := topic.Stats().MsgIn; n != 0 || up.asked != "" {
		t.Errorf("%d messages stored, uplink asked to %q", n, up.asked)
	}
	mustDo(t, server, http.MethodPost, publish, `{"payload":""}`, http.StatusOK)
	// Newer clients may send more members than this broker knows.
	mustDo(t, server, http.MethodPost, defaultNamespace+"/retention", `{"retentionTimeInMinutes":5,"retentionSizeInMB":5,"new":1}`, http.StatusNoContent)
}

// Pulsar accepts booleans and numbers as JSON strings, and the Go admin client sends some so.
func TestPoliciesAcceptQuotedValues(t *testing.T) {
	server, _ := newServer(t)
	open(t, server, "persistent://public/default/t")
	for _, c := range []struct{ method, path, body, want string }{
		{"POST", defaultNamespace + "/encryptionRequired", `"true"`, "true"},
		{"POST", defaultNamespace + "/encryptionRequired", `"false"`, "false"},
		{"POST", defaultNamespace + "/deduplication", `"TRUE"`, "true"},
		{"POST", defaultNamespace + "/schemaValidationEnforced", `"true"`, "true"},
		{"POST", defaultNamespace + "/isAllowAutoUpdateSchema", `"False"`, "false"},
		{"POST", defaultNamespace + "/autoSubscriptionCreation", `{"allowAutoSubscriptionCreation":"true"}`, ":true"},
		{"POST", defaultNamespace + "/messageTTL", `"60"`, "60"},
		{"POST", defaultNamespace + "/messageTTL", `6e1`, "60"},
		{"PUT", defaultNamespace + "/compactionThreshold", `9223372036854775807`, "9223372036854775807"},
		{"POST", someTopic + "/deduplicationEnabled", `"true"`, "true"},
		{"POST", someTopic + "/schemaValidationEnforced", `"false"`, "false"},
		{"POST", someTopic + "/delayedDelivery", `{"active":"true","tickTime":"5"}`, `"active":true`},
	} {
		if got := ask(server, c.method, c.path, "", c.body); got.Code != http.StatusNoContent {
			t.Errorf("%s %s: %d %s", c.path, c.body, got.Code, got.Body)
		} else if got := string(answerOf(t, server, c.path)); !strings.Contains(got, c.want) {
			t.Errorf("%s is %s after %s, want %s", c.path, got, c.body, c.want)
		}
	}
	mustDo(t, server, http.MethodPost, defaultNamespace+"/deduplication", `"yes"`, http.StatusBadRequest)
}

// The statuses are those of Pulsar 4.0.7, which lacks only GET shadowSource of these paths.
func TestUnsupportedFeaturesCheckTheirObject(t *testing.T) {
	server, _ := newServer(t)
	open(t, server, "non-persistent://public/default/np")
	mustDo(t, server, http.MethodPut, someTopic+"/subscription/s", "", http.StatusNoContent)
	mustDo(t, server, http.MethodPut, someTopic+"p/partitions", "2", http.StatusNoContent)
	const nonPersistent, replicated = "/admin/v2/non-persistent/public/default/np", "/replicatedSubscriptionStatus"
	for request, want := range map[string]int{
		"GET " + nonPersistent + "/lastMessageId":                         405,
		"GET " + nonPersistent + "-missing/lastMessageId":                 404,
		"GET " + nonPersistent + "/subscription/s" + replicated:           405,
		"GET " + someTopic + "/offload":                                   200,
		"GET " + someTopic + "-missing/offload":                           404,
		"GET " + someTopic + "p/offload":                                  404,
		"GET " + someTopic + "-missing/shadowSource":                      404,
		"GET " + someTopic + "/subscription/s" + replicated:               200,
		"GET " + someTopic + "/subscription/no" + replicated:              404,
		"GET " + someTopic + "-missing/subscription/s" + replicated:       404,
		"POST " + someTopic + "/subscription/s" + replicated + ` "false"`: 204,
		"POST " + someTopic + "/subscription/s" + replicated:              400,
		"POST " + someTopic + "/subscription/no" + replicated + " false":  404,
		"GET /admin/v2/clusters/missing/peers":                            404,
		"GET /admin/v2/clusters/standalone/peers":                         200,
	} {
		parts := append(strings.SplitN(request, " ", 3), "")
		if got := ask(server, parts[0], parts[1], "", parts[2]); got.Code != want {
			t.Errorf("%s: %d %s, want %d", request, got.Code, got.Body, want)
		}
	}
}
