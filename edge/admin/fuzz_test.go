package admin_test

import (
	"net/http"
	"net/http/httptest"
	"net/url"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"wayside/edge/admin/admintest"
	"wayside/edge/admin/console"
	"wayside/edge/admin/rest"
	"wayside/edge/broker"
	"wayside/edge/edgetest"
)

// FuzzRequest checks that no request causes a panic or a 500, and that every error has a reason.
func FuzzRequest(f *testing.F) {
	files, err := filepath.Glob("testdata/*.txt")
	if err != nil || len(files) == 0 {
		f.Fatalf("no transcripts: %v", err)
	}

	for _, file := range files {
		for _, x := range readTranscript(f, file) {
			f.Add(x.method, x.path, x.contentType, x.body)
		}
	}

	server := newFuzzServer(f)
	f.Fuzz(func(t *testing.T, method, path, contentType, body string) {
		u, err := url.ParseRequestURI(path)
		if err != nil || !isMethod(method) {
			return // net/http rejects these itself
		}

		defer server.begin(t)()

		checkRequest(t, server.Server, method, u, contentType, body)
	})
}

// FuzzTopic fills the wildcards of topic paths with arbitrary values. Each byte of order selects a
// request.
func FuzzTopic(f *testing.F) {
	f.Add("public", "default", "t", "s", "1796025803499", `{"ledgerId":1,"entryId":0}`, uint32(0x5040302))
	f.Add("public", "default", "ü-partition-3", "a/b", "-5", `"latest"`, uint32(0xc0a0601))
	f.Add("public", "default", "..", "%", "x",
		`{"type":"KEY_VALUE","schema":"{\"key\":{},\"value\":1}"}`, uint32(0x13121110))
	f.Add("public", "default", "\xff", "\x00", "9223372036854775808", "3", uint32(0x1514070b))
	const topics, schemas = "/admin/v2/persistent{at}", "/admin/v2/schemas{at}/schema"
	routes := []struct{ method, path string }{
		{"PUT", topics + "/partitions"},
		{"POST", topics + "/partitions"},
		{"GET", topics + "/partitions?checkAllowAutoCreation=true"},
		{"DELETE", topics + "/partitions"},
		{"PUT", topics + "/subscription/{sub}"},
		{"DELETE", topics + "/subscription/{sub}"},
		{"POST", topics + "/subscription/{sub}/resetcursor/{n}"},
		{"POST", topics + "/subscription/{sub}/resetcursor"},
		{"POST", topics + "/subscription/{sub}/skip_all"},
		{"GET", topics + "/subscriptions"},
		{"GET", topics + "/stats"},
		{"GET", topics + "/internalStats"},
		{"GET", topics + "/partitioned-stats"},
		{"GET", topics + "/lastMessageId"},
		{"PUT", topics + "/properties"},
		{"GET", topics + "/properties"},
		{"PUT", topics + "/unload"},
		{"POST", topics + "/trim"},
		{"POST", topics + "/terminate"},
		{"POST", schemas},
		{"GET", schemas},
		{"DELETE", schemas},
		{"GET", "/lookup/v2/topic/persistent{at}"},
		{"GET", console.StatusPath},
		{"GET", topics + "/messageid/{n}"},
		{"PUT", topics + "/backlogSize"},
		{"DELETE", topics + "/truncate"},
		{"POST", topics + "/subscription/{sub}/analyzeBacklog"},
		{"GET", topics + "/subscription/{sub}/position/{n}"},
		{"PUT", topics + "/subscription/{sub}/properties"},
		{"GET", topics + "/subscription/{sub}/properties"},
	}
	server := newFuzzServer(f)
	f.Fuzz(func(t *testing.T, tenant, namespace, topic, sub, n, body string, order uint32) {
		defer server.begin(t)()

		fill := strings.NewReplacer("{sub}", url.PathEscape(sub), "{n}", url.PathEscape(n),
			"{at}", "/"+url.PathEscape(tenant)+"/"+url.PathEscape(namespace)+"/"+url.PathEscape(topic))
		send := func(method, path string) { checkPath(t, server.Server, method, fill.Replace(path), body) }
		if order>>31 == 0 {
			send("PUT", topics)
		}

		for ; order > 0; order >>= 8 {
			route := routes[int(order&0xff)%len(routes)]
			send(route.method, route.path)
		}

		admintest.Scrape(t, server.Server)
		send("DELETE", topics+"?force=true")
	})
}

// FuzzPolicy sets the policy that number selects to an arbitrary value, and checks that all
// policies can still be read.
func FuzzPolicy(f *testing.F) {
	server := newFuzzServer(f)
	const namespace, topic = admintest.NamespacePath, admintest.TopicPath
	setter := regexp.MustCompile(
		`^(POST|PUT) /admin/v2/(namespaces/{tenant}/{namespace}|persistent/{tenant}/{namespace}/{topic})/[\w/]+$`)
	fill := strings.NewReplacer("{tenant}", "public", "{namespace}", "default", "{topic}", "t")
	var setters []string

	for _, r := range server.Router().Routes() {
		if r.Permission == rest.TenantAdmin && setter.MatchString(r.Pattern) {
			setters = append(setters, fill.Replace(r.Pattern))
		}
	}

	slices.Sort(setters)
	bodies := []string{
		"1", `{"ratePeriodInSecond":0}`, "-1", "true", `"None"`, `["Shared"]`,
		`{"retentionTimeInMinutes":1,"retentionSizeInMB":1}`,
	}
	if testing.Short() {
		bodies = bodies[:2]
	}

	for i := range setters {
		for _, body := range bodies {
			f.Add(uint8(i), body)
		}
	}

	f.Fuzz(func(t *testing.T, number uint8, body string) {
		defer server.begin(t)()

		verb, path, _ := strings.Cut(setters[int(number)%len(setters)], " ")
		admintest.MustDo(t, server.Server, http.MethodPut, topic, "", http.StatusNoContent)
		checkPath(t, server.Server, verb, path, body)

		for _, path := range []string{path, path + "?applied=true", namespace, topic + "/stats"} {
			checkPath(t, server.Server, http.MethodGet, path, "")
		}

		admintest.MustDo(t, server.Server, http.MethodGet, namespace, "", http.StatusOK)
	})
}

// fuzzServer is a server that is reused, because registering its routes is slower than a request.
// Each execution gets a new broker.
type fuzzServer struct{ *admintest.Server }

func newFuzzServer(f *testing.F) fuzzServer {
	server, _ := admintest.NewServer(f)
	return fuzzServer{server}
}

// begin installs a new broker, which end closes.
func (s fuzzServer) begin(t *testing.T) (end func()) {
	store := edgetest.NewMemStore()
	broker, err := broker.New(store, broker.DefaultOptions())
	if err != nil {
		t.Fatal(err)
	}

	s.Broker = broker
	s.SetBroker(broker)

	return func() {
		if err := broker.Close(t.Context()); err != nil {
			t.Error(err)
		}

		if err := store.Close(); err != nil {
			t.Error(err)
		}
	}
}

// isMethod reports whether net/http accepts s as a method.
func isMethod(s string) bool {
	for _, r := range s {
		if r <= ' ' || r >= 0x7f || strings.ContainsRune(`()<>@,;:\"/[]?={}`, r) {
			return false
		}
	}

	return s != ""
}

func checkPath(t *testing.T, server *admintest.Server, method, path, body string) {
	t.Helper()
	u, err := url.ParseRequestURI(path)
	if err != nil {
		t.Fatalf("%s: %v", path, err)
	}

	checkRequest(t, server, method, u, "", body)
}

func checkRequest(t *testing.T, server *admintest.Server, method string, u *url.URL, contentType, body string) {
	t.Helper()
	r := httptest.NewRequest(http.MethodGet, "/", strings.NewReader(body))
	r.Method = method
	r.URL = u
	r.RequestURI = u.String()
	r.Header.Set("Content-Type", contentType)
	w := httptest.NewRecorder()
	server.ServeHTTP(w, r)

	switch {
	case w.Code == http.StatusInternalServerError, w.Code >= 300 && w.Code < 400:
		t.Errorf("%s %s %q: %d %s", method, u, body, w.Code, w.Body)
	case w.Code >= 400 && !admintest.IsErrorBody(w.Body.Bytes()):
		t.Errorf("%s %s %q: %d %s has no reason", method, u, body, w.Code, w.Body)
	case w.Code == http.StatusNoContent && w.Body.Len() > 0:
		t.Errorf("%s %s: status 204 with a body", method, u)
	}
}
