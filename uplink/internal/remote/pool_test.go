package remote

import (
	"crypto/tls"
	"errors"
	"log/slog"
	"strings"
	"sync"
	"testing"
	"time"
)

// testConfig returns the uplink's default backoff, with short timeouts.
func testConfig(url string) Config {
	return Config{
		URL: url, Logger: slog.New(slog.DiscardHandler), Clock: time.Now,
		OperationTimeout: time.Second, KeepAlive: 30 * time.Second,
		BackoffMin: time.Second, BackoffMax: 7 * time.Second, RefusedBackoffMax: 5 * time.Minute,
		OverloadBackoffMax: time.Minute, StableAfter: time.Minute,
	}
}

func TestPoolTakesHintsFromClientLog(t *testing.T) {
	pool := NewPool(testConfig("pulsar://c:1"), new(sync.WaitGroup))
	before := time.Now().Add(-time.Second)
	if hint, _ := pool.HintSince(before); hint != "" {
		t.Errorf("%q", hint)
	}

	for _, c := range []struct {
		line   string
		cause  error
		hint   string
		denied bool
	}{
		{"Failed to connect to broker.", errors.New("dial tcp: no route to host"), "dial tcp: no route to host", false},
		{
			"Failed to connect to broker.",
			tls.RecordHeaderError{},
			"TLS with the cloud: the server does not speak TLS; check that the port is for pulsar+ssl://",
			true,
		},
		{
			"Failed to establish connection with broker: 'Unable to authenticate'",
			nil,
			"the cloud does not accept the credentials (Unable to authenticate)",
			true,
		},
		{"Failed to establish connection with broker: 'too many connections'", nil, "too many connections", false},
		{
			"Failed to load auth credentials",
			credentialError("the credentials", errors.New("no such file")),
			"the credentials cannot be used: no such file",
			true,
		},
		{"Detected stale connection to broker", nil, "the connection stopped responding", false},
	} {
		pool.onClientLog(c.line, c.cause)
		if hint, denied := pool.HintSince(before); hint != c.hint || denied != c.denied {
			t.Errorf("%s: %q, %t", c.line, hint, denied)
		}
	}

	if hint, _ := pool.HintSince(time.Now().Add(time.Second)); hint != "" {
		t.Errorf("an old hint: %q", hint)
	}
}

func TestHosts(t *testing.T) {
	for url, want := range map[string]string{
		"pulsar://a":                 "a:6650",
		"pulsar+ssl://a:1,b/":        "a:1 b:6651",
		"pulsar://[::1],[::2]:2;c:3": "[::1]:6650 [::2]:2 c:3",
		"pulsar://":                  "",
		"pulsar://a,,b":              "",
		"pulsar://a:1:2":             "",
		"pulsar://a:port":            "",
		"pulsar://a/path":            "",
		"pulsar://a?query":           "",
		"pulsar://user@a":            "",
		"pulsar://a,pulsar://b":      "",
		"http://a":                   "",
	} {
		if got, err := Hosts(url); strings.Join(got, " ") != want || (err != nil) != (want == "") {
			t.Errorf("Hosts(%q) = %q, %v; want %q", url, got, err, want)
		}
	}
}
