package http_test

import (
	"errors"
	"fmt"
	"net"
	"net/http"
	"strings"
	"testing"
	"time"

	"wayside/edge"
	"wayside/edge/admin"
	"wayside/edge/admin/admintest"
	"wayside/edge/broker"
	"wayside/edge/inproc"
	"wayside/edge/memory"
)

func TestBodyAndParametersAreStored(t *testing.T) {
	r := newRig(t)
	large := strings.Repeat("\x00\xff", 50_000)
	r.post("/publish/t?key=a%20b&property=unit=C&property=formula=a%3Db&event_time=5", "21.5").expect(200,
		`{"topic":"persistent://public/default/t","messageId":"`)
	r.post("/publish/t", "").expect(200, ":1:-1")
	r.post("/publish/t", large).expect(200, ":2:-1")

	for _, body := range []string{"small", large[:4096], large} {
		r.begin(r.data, "POST", "/publish/t", -1).send(fmt.Sprintf("%x\r\n%s\r\n0\r\n\r\n", len(body),
			body)).expect(200, "")
	}

	got := r.stored("t", 6)
	for i, want := range []string{"21.5", "", large, "small", large[:4096], large} {
		if got[i].payload != want {
			t.Errorf("message %d has %d bytes %.20q, want %d", i, len(got[i].payload), got[i].payload, len(want))
		}
	}

	m := got[0]
	if m.GetPartitionKey() != "a b" || m.GetEventTime() != 5 || len(m.Properties) != 2 ||
		m.Properties[1].GetValue() != "a=b" || m.GetPublishTime() == 0 {
		t.Errorf("metadata = %v", m.MessageMetadata)
	}

	if n := r.metric("wayside_http_messages_total"); n != 6 {
		t.Errorf("wayside_http_messages_total = %d, want 6", n)
	}

	r.begin(r.admin, "GET", "/admin/v2/wayside/status", 0).expect(200, `"messages":6,"failures":0`)
}

func TestEveryFormOfTopicNameWorksOnBothListeners(t *testing.T) {
	r := newRig(t)
	for _, address := range []string{r.admin, r.data} {
		for _, name := range []string{
			"t", "t/", "public/default/t", "persistent/public/default/t", "persistent://public/default/t",
			"persistent:%2F%2Fpublic%2Fdefault%2Ft",
		} {
			r.begin(address, "POST", "/publish/"+name, 0).expect(200, `"persistent://public/default/t"`)
		}

		r.begin(address, "POST", "/publish/non-persistent://public/default/t", 0).expect(200,
			`"non-persistent://public/default/t"`)
	}
}

func TestDataListenerServesNothingElse(t *testing.T) {
	r := newRig(t)
	for _, path := range []string{
		"/", "/metrics", "/healthz", "/admin/v2/clusters", "/lookup/v2/topic/persistent/public/default/t",
	} {
		r.begin(r.data, "GET", path, 0).expect(404, "")
	}

	r.begin(r.data, "GET", "/publish/t", 0).expect(405, "")
}

// The requests declare a body and never send it.
func TestRefusalsPrecedeTheBody(t *testing.T) {
	r := newRig(t, func(o *admin.Options, bo *broker.Options) {
		o.Authenticator = tokenIsRole{}
		bo.Authorize = true
		bo.Superusers = []string{"root"}
		bo.AutoCreate = false
		o.MaxMessageSize = 1000
		o.ReadTimeout = time.Hour
	})
	const root, sensor = "Authorization: Bearer root", "Authorization: Bearer sensor"
	for _, name := range []string{"", "-small", "-ended", "-full"} {
		r.configure("PUT", admintest.TopicPath+name, "", root)
	}

	r.configure("POST", admintest.TopicPath+"/permissions/sensor", `["produce"]`, root)
	r.configure("POST", admintest.TopicPath+"-small/maxMessageSize", "100", root)
	r.begin(r.admin, "POST", admintest.TopicPath+"-ended/terminate", 0, root).expect(200, "")
	r.configure("PUT", admintest.TopicPath+"-full/subscription/s", "", root)
	r.post("/publish/t-full", strings.Repeat("x", 500), root).expect(200, "")
	r.configure("POST", admintest.TopicPath+"-full/backlogQuota",
		`{"limitSize":100,"policy":"producer_request_hold"}`, root)

	for _, c := range []struct {
		path, header string
		length       int
		status       int
		reason       string
	}{
		{"/publish/t", "X: none", 1, 401, ""},
		{"/publish/t-small", sensor, 1, 403, "not authorized"},
		{"/publish/public/default/t-small", sensor, 1, 403, "not authorized"},
		{"/topics/persistent/public/default/t-small", sensor, 1, 403, "not authorized"},
		{"/publish/missing", root, 1, 404, "missing not found"},
		{"/publish/public/missing/t", root, 1, 404, "Namespace"},
		{"/publish/a%2Fb", root, 1, 412, "a/b"},
		{"/publish/a/b/c/d", root, 1, 412, "/publish/mqtt?key="},
		{"/publish/a/b", root, 1, 412, "/publish/mqtt?key="},
		{"/publish/t", sensor + "\r\nOrigin: null", 1, 403, "serve the page over HTTP"},
		{"/publish/t", sensor, 1001, 413, "limits.message_size"},
		{"/publish/t?key=" + strings.Repeat("k", 10_000), sensor, 1, 413, "limits.message_size"},
		{"/publish/t-small", root, 100, 413, "100 bytes"},
		{"/topics/persistent/public/default/t", sensor, 2<<20 + 1, 413, "use /publish"},
		{"/publish/t-ended", root, 1, 409, "terminated"},
		{"/publish/t-full", root, 1, 507, "not stored"},
		{"/publish/t", sensor + "\r\nContent-Encoding: gzip", 1, 415, "gzip"},
		{"/publish/t?value=1", sensor, 1, 400, "unknown"},
		{"/publish/t?key=a&key=b", sensor, 1, 400, "repeated"},
		{"/publish/t?key=%ff", sensor, 1, 400, "UTF-8"},
		{"/publish/t?key=%", sensor, 1, 400, "invalid"},
		{"/publish/t?property=a", sensor, 1, 400, "NAME=VALUE"},
		{"/publish/t?sequence=1", sensor, 1, 400, "together"},
		{"/publish/t?producer=p&sequence=-1", sensor, 1, 400, "integer"},
		{"/publish/t?producer=wayside.down:x&sequence=1", sensor, 1, 400, "reserved"},
	} {
		header := r.begin(r.data, "POST", c.path, c.length, c.header).expect(c.status, c.reason)
		if retry := header.Get("Retry-After"); (retry != "") != (c.status == 507) {
			t.Errorf("%.50s: Retry-After = %q", c.path, retry)
		}
	}

	r.post("/publish/t", strings.Repeat("x", 1000), sensor).expect(200, "")
	r.stored("t", 1)
}

func TestWebPagesNeedAnAllowedOrigin(t *testing.T) {
	r := newRig(t, func(o *admin.Options, _ *broker.Options) {
		o.Origins = []string{"http://hmi.test"}
		o.KnownHost = nil
	})
	for _, header := range [][]string{
		{"Origin: http://evil.test"}, {"Origin: null"}, {"Origin: http://hmi.test:81"}, {"Sec-Fetch-Site: cross-site"},
		{"Origin: http://evil.test", "Host: evil.test"}, // after DNS rebinding
	} {
		r.post("/publish/t", "a=1", header...).expect(403, "not allowed")
		r.begin(r.admin, "POST", "/topics/persistent/public/default/t", 0, header...).expect(403, "not allowed")
	}

	r.begin(r.data, "OPTIONS", "/publish/t", 0, "Origin: http://evil.test").expect(403, "listen.http_origins")
	r.post("/publish/t", "1", "Origin: http://"+r.data).expect(200, "")

	for _, header := range []http.Header{
		r.begin(r.data, "OPTIONS", "/publish/t", 0, "Origin: http://hmi.test").expect(204, ""),
		r.post("/publish/t", "2", "Origin: http://hmi.test", "Sec-Fetch-Site: cross-site").expect(200, ""),
	} {
		if got := header.Get("Access-Control-Allow-Origin"); got != "http://hmi.test" {
			t.Errorf("Access-Control-Allow-Origin = %q", got)
		}
	}

	r.begin(r.admin, "DELETE", admintest.TopicPath, 0, "Origin: http://hmi.test").expect(403, "Cross-origin")
	r.stored("t", 2)
}

func TestKeySelectsThePartitionOfTheJavaClient(t *testing.T) {
	r := newRig(t, func(_ *admin.Options, bo *broker.Options) { bo.AutoPartitions = 7 })
	// String.hashCode is 97, -2147483648 and 1772899.
	for key, want := range map[string]int{"a": 6, "polygenelubricants": 0, "%F0%9F%98%80": 2} {
		r.post("/publish/t?key="+key, "").expect(200, fmt.Sprintf(`t-partition-%d","messageId"`, want))
	}

	for range 14 {
		r.post("/publish/u", "").expect(200, "")
	}

	for i := range 7 {
		r.stored(fmt.Sprint("u-partition-", i), 2)
	}
}

func TestOnlyNamedRequestsAreDeduplicated(t *testing.T) {
	r := newRig(t, func(_ *admin.Options, bo *broker.Options) { bo.Deduplication = true })
	r.post("/publish/t", "").expect(200, "")
	objects := func() int64 {
		r.await("connections to close", func() bool { return r.metric("wayside_http_connections") == 0 })
		return r.Broker.Memory().Objects().Used()
	}
	before := objects()

	for range 50 {
		r.post("/publish/t", "").expect(200, "")
	}

	if after := objects(); after > before {
		t.Errorf("50 requests left %d bytes behind", after-before)
	}

	r.post("/publish/t?producer=pump&sequence=0", "").expect(200, `:51:-1"}`)
	r.post("/publish/t?producer=pump&sequence=0", "").expect(200, `"messageId":"-1:-1:-1","duplicate":true`)
	r.post("/publish/t?producer=pump&sequence=1", "").expect(200, `:52:-1"}`)
	r.configure("DELETE", admintest.TopicPath, "") // no producer is left
}

func TestFailedSyncIsNoSuccess(t *testing.T) {
	r := newRig(t)
	r.post("/publish/t", "").expect(200, "")
	r.store.Fail(errors.New("/secret/file: I/O error"))
	r.post("/publish/t", "").expect(503, "see the broker's log")
	r.post("/topics/persistent/public/default/t", `{"messages":[{"payload":"a"}]}`).expect(503, "see the broker's log")
	r.store.Fail(nil)
}

func TestWaitingSensorsShareSyncsAndLeaveRoomForTheOperator(t *testing.T) {
	const sensors = 150 // more than may be pending
	r := newRig(t, func(o *admin.Options, _ *broker.Options) {
		o.Connections = sensors
		o.ConnectionsPerHost = 1 // does not apply to local clients
	})
	r.post("/publish/t", "").expect(200, "")
	r.await("the connection to close", func() bool { return r.metric("wayside_http_connections") == 0 })
	commits := r.store.Stats().Commits
	r.store.Hold()
	var waiting []*client
	for range sensors {
		before := r.publishMemory()
		waiting = append(waiting, r.begin(r.admin, "POST", "/publish/t", 1).send("x"))
		r.await("the request to be queued", func() bool { return r.publishMemory() > before })
	}

	r.begin(r.admin, "GET", "/admin/v2/clusters", 0).expect(200, "")
	r.post("/publish/t", "").expect(503, "limits.connections")
	if n := r.metric("wayside_http_messages_total"); n != 1 {
		t.Errorf("%d messages were confirmed before their sync", n-1)
	}

	waiting[0].Close() // its message is stored anyway
	r.store.Release()

	for _, c := range waiting[1:] {
		c.expect(200, "")
	}

	if n := r.store.Stats().Commits - commits; n > sensors/2 {
		t.Errorf("%d messages took %d commits", sensors, n)
	}

	r.await("all messages", func() bool { return r.metric("wayside_http_messages_total") == 1+sensors })
}

func TestStalledBodiesDoNotDelaySmallMessages(t *testing.T) {
	r := newRig(t, func(o *admin.Options, _ *broker.Options) {
		o.StallTimeout = time.Hour
		o.ReadTimeout = time.Hour
		o.RequestTimeout = time.Hour
	})
	const size = 1 << 20
	for range 10 {
		r.begin(r.data, "POST", "/publish/t", size)
		r.begin(r.data, "POST", "/publish/t", size).send(strings.Repeat("x", 5000))
	}

	r.await("the stalled requests", func() bool {
		return r.metric("wayside_http_connections") == 20 && r.publishMemory() > 0
	})
	r.post("/publish/t", "small").expect(200, "")
	if used := r.publishMemory(); used >= 2*size {
		t.Errorf("the stalled bodies of one host hold %d bytes", used)
	}

	r.stored("t", 1)
}

func TestStalledUploadIsAborted(t *testing.T) {
	r := newRig(t, func(o *admin.Options, _ *broker.Options) {
		o.StallTimeout = 20 * time.Millisecond
		o.ReadTimeout = time.Hour
	})
	r.begin(r.data, "POST", "/publish/t", 1<<20).send(strings.Repeat("x", 5000)).expect(408, "nothing was stored")
	r.stored("t", 0)
}

func TestTruncatedOrEndlessBodyIsNotStored(t *testing.T) {
	r := newRig(t, func(o *admin.Options, bo *broker.Options) {
		o.MaxMessageSize = 10_000
		bo.Memory = memory.NewLimiter(16 << 20)
	})
	for _, sent := range []int{1, 5000} {
		c := r.begin(r.data, "POST", "/publish/t", sent+1).send(strings.Repeat("x", sent))
		c.Conn.(*net.TCPConn).CloseWrite()
		c.expect(400, "incomplete")
	}

	for size, reason := range map[int]string{10_001: "limits.message_size", 512<<10 + 1: "without Content-Length"} {
		r.begin(r.data, "POST", "/publish/t", -1).send(fmt.Sprintf("%x\r\n%s\r\n0\r\n\r\n", size,
			strings.Repeat("x", size))).expect(413, reason)
	}

	r.stored("t", 0)
}

func TestQuotaThatFillsDuringARequestIsReported(t *testing.T) {
	r := newRig(t)
	topic := admintest.OpenTopic(t, r.Server, "t")
	c := r.begin(r.data, "POST", "/publish/t", 5000).send(strings.Repeat("x", 4999))
	r.await("the upload", func() bool { return r.publishMemory() > 0 })
	r.configure("POST", admintest.TopicPath+"/backlogQuota", `{"limitSize":0,"policy":"producer_request_hold"}`)
	topic.Maintain(time.Now(), false)
	c.send("x").expect(507, "not stored")
	r.stored("t", 0)
}

func TestMessageThatTimesOutBehindAPublishRateIsDropped(t *testing.T) {
	r := newRig(t)
	r.configure("PUT", admintest.TopicPath, "")
	r.configure("POST", admintest.TopicPath+"/publishRate",
		`{"publishThrottlingRateInMsg":-1,"publishThrottlingRateInByte":1}`)
	r.post("/publish/t", strings.Repeat("x", 1000)).expect(200, "") // uses up the next 1000 seconds

	o := r.Options
	o.Listener = nil
	o.DataListener = nil
	o.RequestTimeout = 10 * time.Millisecond
	impatient := admin.New(o)
	defer impatient.Close(t.Context())

	got := admintest.Do(impatient, "POST", "/publish/t", "", "y")
	if got.Code != 503 || got.Header().Get("Retry-After") == "" {
		t.Errorf("response = %d %s, want 503 with Retry-After", got.Code, got.Body)
	}

	r.stored("t", 1)
}

func TestPublishRateRefusesRequestsOnceItsQueueIsFull(t *testing.T) {
	r := newRig(t, func(_ *admin.Options, bo *broker.Options) { bo.Memory = memory.NewLimiter(16 << 20) })
	r.configure("PUT", admintest.TopicPath, "")
	r.configure("POST", admintest.TopicPath+"/publishRate",
		`{"publishThrottlingRateInMsg":-1,"publishThrottlingRateInByte":1}`)
	r.post("/publish/t", strings.Repeat("x", 1000)).expect(200, "") // uses up the next 1000 seconds

	// The queue may use a quarter of the publish memory.
	probe, err := admintest.OpenTopic(t, r.Server, "t").AddProducer(t.Context(), edge.ProducerOptions{},
		ignoreEvents{}, inproc.Peer{})
	if err != nil {
		t.Fatal(err)
	}
	defer probe.Close(nil)

	_, limit := r.Broker.Memory().Usage(memory.PoolPublish)
	queued := r.post("/publish/t", strings.Repeat("x", int(limit/3)))
	r.await("the queue to fill", func() bool { return !probe.MayRead() })

	if header := r.post("/publish/t", "refused").expect(429, "publish rate"); header.Get("Retry-After") == "" {
		t.Error("Retry-After is missing")
	}

	r.post("/publish/other", "").expect(200, "")
	r.configure("DELETE", admintest.TopicPath+"/publishRate", "")
	queued.expect(200, "")
	r.stored("t", 2)
}

type ignoreEvents struct{}

func (ignoreEvents) Ready(int64)  {}
func (ignoreEvents) Closed(error) {}

func TestChunkedBodyKeepsOnlyTheMemoryOfItsSize(t *testing.T) {
	r := newRig(t)
	r.post("/publish/t", "").expect(200, "")
	r.await("memory to be released", func() bool { return r.publishMemory() == 0 })
	r.store.Hold()
	c := r.begin(r.data, "POST", "/publish/t", -1).send(fmt.Sprintf("%x\r\n%s\r\n0\r\n\r\n", 5000,
		strings.Repeat("x", 5000)))
	func() {
		defer r.store.Release()

		r.await("a small lease", func() bool { used := r.publishMemory(); return used > 5000 && used < 10_000 })
	}()
	c.expect(200, "")
}
