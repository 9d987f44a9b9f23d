// Package admintest runs an admin server on an in-memory broker for tests. Requests go directly
// to the server's handler, and clients attach directly to the broker.
package admintest

import (
	"context"
	"encoding/json"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"wayside/edge/activity"
	"wayside/edge/admin"
	"wayside/edge/admin/console"
	"wayside/edge/admin/rest"
	"wayside/edge/broker"
	"wayside/edge/component"
	"wayside/edge/edgetest"
	publish "wayside/edge/frontend/http"
	"wayside/edge/frontend/websocket"
)

// Paths that many tests use. The namespace always exists; the topic has to be created.
const (
	NamespacePath = "/admin/v2/namespaces/public/default"
	TopicPath     = "/admin/v2/persistent/public/default/t"
)

// Server is an admin server together with its broker.
type Server struct {
	*admin.Server
	Broker  *broker.Broker
	Options admin.Options
}

// NewServer returns a server that does not listen, and the store of its broker. The functions in
// change edit the options.
func NewServer(t testing.TB, change ...func(*admin.Options, *broker.Options)) (*Server, *edgetest.MemStore) {
	t.Helper()
	store := edgetest.NewMemStore()
	o := admin.DefaultOptions()
	brokerOpts := broker.DefaultOptions()
	o.KnownHost = func(string) bool { return true }

	for _, c := range change {
		c(&o, &brokerOpts)
	}

	if o.Activity == nil {
		o.Activity = activity.NewTracker(activity.Uptime())
	}

	brokerOpts.OnStored = o.Activity.Observe
	broker, err := broker.New(store, brokerOpts)
	if err != nil {
		t.Fatal(err)
	}

	t.Cleanup(func() {
		ctx, cancel := context.WithTimeout(context.Background(), 10*time.Second)
		defer cancel()

		if err := broker.Close(ctx); err != nil {
			t.Errorf("close broker: %v", err)
		}

		if err := store.Close(); err != nil {
			t.Errorf("close store: %v", err)
		}
	})
	o.Broker = broker
	o = withComponents(t, o)

	return &Server{Server: admin.New(o), Broker: o.Broker, Options: o}, store
}

// withComponents adds HTTP publishing and the WebSocket API to o, as the daemon does.
func withComponents(t testing.TB, o admin.Options) admin.Options {
	env := component.Env{Mount: func(s func(rest.Host) rest.Service) { o.Services = append(o.Services, s) }}
	all := []component.Component{publish.NewComponent(), websocket.NewComponent()}
	sections := o.Sections
	for _, c := range all {
		if err := c.Start(&env); err != nil {
			t.Fatal(err)
		}

		o.Collectors = append(o.Collectors, c.Metrics)
	}

	o.Sections = func() console.Sections {
		s := sections()
		s.Components = component.Status(all)
		return s
	}

	return o
}

// Do sends a request with the Host header broker.test:8080. For a non-empty body, contentType
// defaults to JSON.
func Do(h http.Handler, method, path, contentType, body string) *httptest.ResponseRecorder {
	r := httptest.NewRequest(method, "http://broker.test:8080"+path, strings.NewReader(body))
	if contentType == "" && body != "" {
		contentType = "application/json"
	}

	if contentType != "" {
		r.Header.Set("Content-Type", contentType)
	}

	w := httptest.NewRecorder()
	h.ServeHTTP(w, r)

	return w
}

// Get returns the response body of a GET, and fails the test unless the status is 200.
func Get(t testing.TB, s *Server, path string) []byte {
	t.Helper()
	return MustDo(t, s, http.MethodGet, path, "", http.StatusOK)
}

// MustDo returns the response body of a request, and fails the test unless it has the given status.
func MustDo(t testing.TB, s *Server, method, path, body string, status int) []byte {
	t.Helper()
	got := Do(s, method, path, "", body)
	if got.Code != status {
		t.Fatalf("%s %s %s: %d %s, want %d", method, path, body, got.Code, got.Body, status)
	}

	return got.Body.Bytes()
}

// IsErrorBody reports whether body is an object whose only field is a non-empty reason.
func IsErrorBody(body []byte) bool {
	var r map[string]string
	return json.Unmarshal(body, &r) == nil && len(r) == 1 && r["reason"] != ""
}
