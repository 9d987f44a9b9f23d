package http_test

import (
	"strings"
	"testing"

	"wayside/edge/admin"
	"wayside/edge/admin/admintest"
	"wayside/edge/broker"
)

// The scenarios rest-* in scripts/e2e/differential compare responses and entries with Pulsar's.

const restPath = "/topics/persistent/public/default/t"

func TestRESTMessagesCarryTheirSchemaVersion(t *testing.T) {
	r := newRig(t)
	r.post(restPath, `{"messages":[{"payload":"a"}]}`).expect(404, "create it")
	r.configure("PUT", admintest.TopicPath, "")
	r.configure("PUT", admintest.NamespacePath+"/schemaCompatibilityStrategy", `"ALWAYS_COMPATIBLE"`)
	r.post(restPath, `{"messages":[{"payload":21.50,"key":"k","properties":{"a":1},"deliverAfterMs":5}]}`).expect(200,
		`:0:-1","errorCode":0,"schemaVersion":0}],"schemaVersion":0}`)
	r.post(restPath, `{"valueSchema":"{\"type\":\"INT16\"}","messages":[{"payload":"258"}]}`).expect(200,
		`],"schemaVersion":1}`)
	r.post(restPath, `{"schemaVersion":1,"messages":[{"payload":"-1"}]}`).expect(200, `],"schemaVersion":1}`)
	got := r.stored("t", 3)
	for i, want := range []string{"21.50", "\x01\x02", "\xff\xff"} {
		if m := got[i]; m.payload != want || m.SchemaVersion[7] != byte(min(i, 1)) {
			t.Errorf("message %d = %q with %v, want %q", i, m.payload, m.MessageMetadata, want)
		}
	}

	m := got[0]
	if m.GetDeliverAtTime() != int64(m.GetPublishTime())+5 || m.GetPartitionKey() != "k" ||
		m.Properties[0].GetValue() != "1" {
		t.Errorf("metadata = %v", m.MessageMetadata)
	}
}

func TestInvalidRESTRequestStoresNothing(t *testing.T) {
	r := newRig(t, func(o *admin.Options, _ *broker.Options) { o.MaxMessageSize = 100 })
	r.configure("PUT", admintest.TopicPath, "")
	const good = `{"payload":"1"},`
	for _, c := range []struct {
		body   string
		status int
		reason string
	}{
		{``, 400, "invalid"},
		{`{"messages":null}`, 400, "list of messages"},
		{`{"messages":[` + good + `{}]}`, 400, "Message 1 is invalid"},
		{`{"messages":[` + good + `{"payload":{}}]}`, 400, "quote JSON"},
		{`{"messages":[` + good + "{\"payload\":\"\xff\"}]}", 400, "UTF-8"},
		{`{"messages":[` + good + `{"payload":"","properties":[]}]}`, 400, "properties"},
		{`{"messages":[` + good + `{"payload":"","eventTime":"noon"}]}`, 400, "eventTime"},
		{`{"messages":[` + good + `{"payload":"` + strings.Repeat("x", 101) + `"}]}`, 413, "limits.message_size"},
		{`{"messages":[` + strings.Repeat(good, 1000) + `{}]}`, 413, "1000 messages"},
		{
			`{"messages":[{"payload":"","properties":{` + strings.Repeat(`"a":1,`, 10_000) + `"a":1}}]}`,
			413,
			"10000 properties",
		},
		{`{"valueSchema":"{\"type\":\"INT8\"}","messages":[` + good + `{"payload":"300"}]}`, 400, "8 bits"},
		{`{"valueSchema":"{\"type\":\"DATE\"}","messages":[]}`, 422, "DATE"},
		{`{"valueSchema":"{\"type\":\"X\"}","messages":[]}`, 400, "unknown type"},
		{`{"schemaVersion":0,"messages":[]}`, 404, "Schema not found"}, // no request has registered one
	} {
		r.post(restPath, c.body).expect(c.status, c.reason)
	}

	r.stored("t", 0)
}

func TestRESTReportsEachMessageOfAPartialFailure(t *testing.T) {
	r := newRig(t)
	r.configure("PUT", admintest.TopicPath, "")
	r.configure("POST", admintest.TopicPath+"/delayedDelivery",
		`{"active":true,"tickTime":1000,"maxDeliveryDelayInMillis":10}`)
	const late = `{"payload":"b","deliverAfterMs":11}`
	r.post(restPath, `{"messages":[`+late+`]}`).expect(400, "delivery delay")
	r.post(restPath, `{"messages":[{"payload":"a"},`+late+`]}`).expect(200,
		`milliseconds","messageId":"-1","errorCode":2`)
	r.stored("t", 1)
	if n := r.metric("wayside_http_publish_failures_total"); n != 2 {
		t.Errorf("wayside_http_publish_failures_total = %d, want 2", n)
	}
}

func TestRESTRoutesByKeyAndDeduplicatesByName(t *testing.T) {
	r := newRig(t, func(_ *admin.Options, bo *broker.Options) { bo.Deduplication = true })
	r.configure("PUT", admintest.TopicPath+"/partitions", "3")

	for range 2 {
		r.post(restPath,
			`{"producerName":"b","messages":[{"payload":"","key":"a","sequenceId":1},{"payload":"","sequenceId":2}]}`).
			expect(200, "")
		r.post(restPath+"/partitions/0", `{"producerName":"b","messages":[{"payload":"","key":"a","sequenceId":0}]}`).
			expect(200, `:0","errorCode":0`)
	}

	r.post(restPath+"/partitions/3", `{"messages":[]}`).expect(404, "")
	r.stored("t-partition-0", 2)
	r.stored("t-partition-1", 1) // "a" is 97
	r.stored("t-partition-2", 1) // "b" is 98
}
