package harness

import (
	"encoding/json"
	"io"
	"net/http"
	"strings"
	"testing"
)

// Endpoint holds the addresses of a broker, Wayside or Pulsar.
type Endpoint struct {
	URL      string // pulsar://host:port
	AdminURL string // http://host:port
}

// Addr returns the host:port of the Pulsar listener.
func (e Endpoint) Addr() string { return strings.TrimPrefix(e.URL, "pulsar://") }

// Do sends a request to the admin API. It uses a new connection, so that no idle connection counts
// toward the broker's memory and descriptors.
func (e Endpoint) Do(method, path, body string) (status int, response string, err error) {
	req, err := http.NewRequest(method, e.AdminURL+path, strings.NewReader(body))
	if err != nil {
		return 0, "", err
	}

	req.Header.Set("Content-Type", "application/json")
	req.Close = true
	resp, err := (&http.Client{Timeout: Timeout}).Do(req)
	if err != nil {
		return 0, "", err
	}
	defer resp.Body.Close()

	text, err := io.ReadAll(resp.Body)

	return resp.StatusCode, string(text), err
}

// Request is like Do, but fails the test unless the status is 2xx. It returns the response body.
func (e Endpoint) Request(t testing.TB, method, path, body string) string {
	t.Helper()
	status, response, err := e.Do(method, path, body)
	if err != nil || status/100 != 2 {
		t.Fatalf("%s %s: status %d, error %v: %s", method, path, status, err, response)
	}

	return response
}

// TopicRequest is like Request, with a path relative to the topics of public/default.
func (e Endpoint) TopicRequest(t testing.TB, method, path, body string) string {
	t.Helper()
	return e.Request(t, method, "/admin/v2/persistent/public/default/"+path, body)
}

// GetJSON decodes the response to a GET request into v.
func (e Endpoint) GetJSON(t testing.TB, path string, v any) {
	t.Helper()
	body := e.Request(t, http.MethodGet, path, "")
	if err := json.Unmarshal([]byte(body), v); err != nil {
		t.Fatalf("GET %s: %v: %s", path, err, body)
	}
}

// Compact compacts a topic of public/default and waits for the result.
func (e Endpoint) Compact(t testing.TB, topic string) {
	t.Helper()
	e.TopicRequest(t, http.MethodPut, topic+"/compaction", "")
	Eventually(t, "compaction", func() bool {
		return strings.Contains(e.TopicRequest(t, http.MethodGet, topic+"/compaction", ""), "SUCCESS")
	})
}
