package rest_test

import (
	"io"
	"net/http"
	"strings"
	"testing"

	"wayside/edge"
	"wayside/edge/admin"
	"wayside/edge/admin/admintest"
	"wayside/edge/admin/rest"
	"wayside/edge/broker"
)

func TestPathNamesAreDecodedOnce(t *testing.T) {
	server, _ := admintest.NewServer(t)
	for path, name := range map[string]string{
		"sp%20ace":           "sp ace",
		"double%2520space":   "double%20space",
		"pl+us":              "pl+us",
		"%2e%2e":             "..",
		"q%3Fm":              "q?m",
		"%C3%BCml":           "üml",
		"partitioned":        "partitioned",
		"semi;colon":         "semi;colon",
		"new%0Aline":         "new\nline",
		"quote%22%3Cb%3E%26": `quote"<b>&`,
	} {
		admintest.MustDo(t, server, http.MethodPut, "/admin/v2/persistent/public/default/"+path, "",
			http.StatusNoContent)
		if !server.Broker.Exists(edge.TopicName{
			Domain:    edge.Persistent,
			Tenant:    "public",
			Namespace: "default",
			Local:     name,
		}) {
			t.Errorf("%s did not create topic %q", path, name)
		}

		sub := "/admin/v2/persistent/public/default/" + path + "/subscription/"
		admintest.MustDo(t, server, http.MethodPut, sub+"a%2Fb%2F", "", http.StatusNoContent)
		got := string(admintest.Get(t, server, "/admin/v2/persistent/public/default/"+path+"/subscriptions"))
		if got != `["a/b/"]` {
			t.Errorf("subscriptions of %s: %s", path, got)
		}

		admintest.MustDo(t, server, http.MethodDelete, sub+"a%2Fb%2F", "", http.StatusNoContent)
	}

	for _, path := range []string{
		"/admin/v2/persistent/public/default/%ff",
		"/admin/v2/persistent/public/default/x/subscription/%ff",
		"/admin/v2/persistent/public/default/%20",
	} {
		admintest.MustDo(t, server, http.MethodPut, path, "", http.StatusPreconditionFailed)
	}
}

func TestInvalidBodies(t *testing.T) {
	server, _ := admintest.NewServer(t, func(o *admin.Options, _ *broker.Options) { o.MaxBody = 64 })
	const path = "/admin/v2/persistent/public/default/x/partitions"
	for _, test := range []struct {
		kind, body string
		status     int
		reason     string
	}{
		{"", "", 406, "Number of partitions should be more than 0"},
		{"", strings.Repeat(" ", 65), 413, "Body is larger than 64 bytes"},
		{"application/json", "2 3", 400, "Body is invalid: invalid character '3' after top-level value"},
		{"application/json", "2.5", 400, "Body is invalid: expected an integer"},
		{"application/json", `"x"`, 400, "Body is invalid: expected an integer"},
		{"application/json", "1e300", 400, "Body is invalid: expected an integer"},
		{"application/json", "1e3", 204, ""},
		{"application/json", `{"partitions":[]}`, 400, `Body is invalid: expected an integer`},
		{"application/x-www-form-urlencoded", "2", 415, "Content type must be application/json"},
		{"multipart/form-data; boundary=", "2", 415, "Content type must be application/json"},
	} {
		got := admintest.Do(server, http.MethodPut, path, test.kind, test.body)
		want := ""
		if test.reason != "" {
			encoded, err := rest.Marshal(rest.ErrorBody{Reason: test.reason})
			if err != nil {
				t.Fatal(err)
			}

			want = string(encoded)
		}

		if got.Code != test.status || got.Body.String() != want {
			t.Errorf("%s %.40s: %d %s, want %d %s", test.kind, test.body, got.Code, got.Body, test.status, want)
		}
	}

	got := admintest.Do(server, http.MethodPut, "/admin/v2/tenants/t", "", `{"adminRoles":"x"}`)
	want := `{"reason":"Body is invalid: \"adminRoles\" cannot be a string"}`
	if got.Code != 400 || got.Body.String() != want {
		t.Errorf("%d %s, want %s", got.Code, got.Body, want)
	}
}

func TestTruncatedBodyIsABadRequest(t *testing.T) {
	server, _ := admintest.NewServer(t)
	r, err := http.NewRequest(http.MethodPut, "http://broker.test:8080/admin/v2/tenants/t",
		io.MultiReader(strings.NewReader("{"), failingReader{}))
	if err != nil {
		t.Fatal(err)
	}

	w := &recorder{header: http.Header{}}
	server.ServeHTTP(w, r)
	if w.status != http.StatusBadRequest {
		t.Errorf("%d %s", w.status, w.body)
	}
}

type failingReader struct{}

func (failingReader) Read([]byte) (int, error) { return 0, io.ErrUnexpectedEOF }

type recorder struct {
	header http.Header
	status int
	body   []byte
}

func (r *recorder) Header() http.Header { return r.header }

func (r *recorder) WriteHeader(s int) { r.status = s }

func (r *recorder) Write(b []byte) (int, error) {
	r.body = append(r.body, b...)
	return len(b), nil
}

func TestUnknownFieldsAreRejected(t *testing.T) {
	server, _ := admintest.NewServer(t)
	topic := admintest.OpenTopic(t, server, "persistent://public/default/t")
	admintest.MustDo(t, server, http.MethodPut, admintest.TopicPath+"/subscription/s", "", http.StatusNoContent)
	const publish = admintest.TopicPath + "/wayside/messages"
	for _, c := range [][2]string{
		{publish, `{"celsius":21.5}`},
		{publish, `{}`},
		{publish, `{"payload":null}`},
		{publish, `{"key":"k"}`},
		{publish, `{"payload":"x","properties":{"a":"b"}}`},
		{publish, `{"payload":{"celsius":21.5}}`},
		{publish, "{\"payload\":\"\xff\"}"},
		{admintest.NamespacePath + "/retention", `{"minutes":5,"size":5}`},
		{admintest.TopicPath + "/publishRate", `{"rate":5}`},
		{admintest.TopicPath + "/subscription/s/resetcursor", `{"ledger":1,"entry":2}`},
		{admintest.TopicPath + "/subscription/s/expireMessages", `{"seconds":5}`},
	} {
		if got := admintest.Do(server, http.MethodPost, c[0], "", c[1]); got.Code != http.StatusBadRequest {
			t.Errorf("POST %s %s: %d %s, want 400", c[0], c[1], got.Code, got.Body)
		}
	}

	if n := topic.Stats().MsgIn; n != 0 {
		t.Errorf("%d messages stored, want 0", n)
	}

	admintest.MustDo(t, server, http.MethodPost, publish, `{"payload":""}`, http.StatusOK)
	// Newer clients may send more fields than this broker knows.
	admintest.MustDo(t, server, http.MethodPost, admintest.NamespacePath+"/retention",
		`{"retentionTimeInMinutes":5,"retentionSizeInMB":5,"new":1}`, http.StatusNoContent)
}
