package topics_test

import (
	"context"
	"crypto/tls"
	"encoding/json"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"wayside/edge/admin"
	"wayside/edge/admin/admintest"
	"wayside/edge/admin/internal/topics"
	"wayside/edge/broker"
)

// fakeListener has a port and accepts nothing.
type fakeListener struct{ port int }

func (l fakeListener) Addr() net.Addr { return &net.TCPAddr{Port: l.port} }

func (fakeListener) Accept() (net.Conn, error) { return nil, net.ErrClosed }

func (fakeListener) Close() error { return nil }

func TestLookupUsesDialedOrAdvertisedAddress(t *testing.T) {
	local := &net.TCPAddr{IP: net.IPv4(10, 0, 0, 9), Port: 8080}
	for _, test := range []struct {
		name   string
		host   string
		change func(*admin.Options)
		want   topics.LookupData
	}{
		{
			"host name",
			"gateway.lan:8080",
			nil,
			topics.LookupData{BrokerURL: "pulsar://gateway.lan:6650", HTTPURL: "http://gateway.lan:8080"},
		},
		{
			"forwarded port",
			"gateway.lan:9080",
			nil,
			topics.LookupData{BrokerURL: "pulsar://gateway.lan:6650", HTTPURL: "http://gateway.lan:9080"},
		},
		{
			"default port",
			"gateway.lan",
			nil,
			topics.LookupData{BrokerURL: "pulsar://gateway.lan:6650", HTTPURL: "http://gateway.lan:8080"},
		},
		{
			"IPv6", "[fe80::1]:8080", nil, topics.LookupData{
				BrokerURL: "pulsar://[fe80::1]:6650",
				HTTPURL:   "http://[fe80::1]:8080",
			},
		},
		{
			"IPv6 without port",
			"[fe80::1]",
			nil,
			topics.LookupData{BrokerURL: "pulsar://[fe80::1]:6650", HTTPURL: "http://[fe80::1]:8080"},
		},
		{"no host", "", nil, topics.LookupData{BrokerURL: "pulsar://10.0.0.9:6650", HTTPURL: "http://10.0.0.9:8080"}},
		{"advertised host", "gateway.lan:8080", func(o *admin.Options) { o.Advertised = "edge.example" },
			topics.LookupData{BrokerURL: "pulsar://edge.example:6650", HTTPURL: "http://edge.example:8080"}},
		{"advertised host and port", "gateway.lan:8080", func(o *admin.Options) { o.Advertised = "edge.example:16650" },
			topics.LookupData{BrokerURL: "pulsar://edge.example:16650", HTTPURL: "http://edge.example:8080"}},
		{"advertised IPv6", "gateway.lan:8080", func(o *admin.Options) { o.Advertised = "fe80::2" },
			topics.LookupData{BrokerURL: "pulsar://[fe80::2]:6650", HTTPURL: "http://[fe80::2]:8080"}},
		{"advertised IPv6 in brackets", "gateway.lan:8080", func(o *admin.Options) { o.Advertised = "[fe80::2]" },
			topics.LookupData{BrokerURL: "pulsar://[fe80::2]:6650", HTTPURL: "http://[fe80::2]:8080"}},
		{"advertised host and port with TLS", "gateway.lan:8443", func(o *admin.Options) {
			o.PulsarTLSPort = 6651
			o.Advertised = "edge.example:16650"
		},
			topics.LookupData{
				BrokerURL:    "pulsar://edge.example:16650",
				BrokerURLTLS: "pulsar+ssl://edge.example:6651",
				HTTPURLTLS:   "https://edge.example:8443",
			}},
		{"advertised URL", "gateway.lan:8080", func(o *admin.Options) { o.Advertised = "pulsar://edge.example:16650" },
			topics.LookupData{BrokerURL: "pulsar://edge.example:16650", HTTPURL: "http://gateway.lan:8080"}},
		{"TLS", "gateway.lan:8443", func(o *admin.Options) { o.PulsarTLSPort = 6651 },
			topics.LookupData{
				BrokerURL:    "pulsar://gateway.lan:6650",
				BrokerURLTLS: "pulsar+ssl://gateway.lan:6651",
				HTTPURLTLS:   "https://gateway.lan:8443",
			}},
		{"only TLS, advertised", "gateway.lan:8443", func(o *admin.Options) {
			o.PulsarPort = 0
			o.PulsarTLSPort = 6651
			o.AdvertisedTLS = "pulsar+ssl://edge.example:16651"
		},
			topics.LookupData{BrokerURLTLS: "pulsar+ssl://edge.example:16651", HTTPURLTLS: "https://gateway.lan:8443"}},
		{"both", "gateway.lan:8080", func(o *admin.Options) {
			o.PulsarTLSPort = 6651
			o.TLSListener = fakeListener{8443}
		},
			topics.LookupData{
				BrokerURL:    "pulsar://gateway.lan:6650",
				BrokerURLTLS: "pulsar+ssl://gateway.lan:6651",
				HTTPURL:      "http://gateway.lan:8080",
				HTTPURLTLS:   "https://gateway.lan:8443",
			}},
		{"both, over TLS", "gateway.lan:8443", func(o *admin.Options) {
			o.PulsarTLSPort = 6651
			o.Listener = fakeListener{8080}
		},
			topics.LookupData{
				BrokerURL:    "pulsar://gateway.lan:6650",
				BrokerURLTLS: "pulsar+ssl://gateway.lan:6651",
				HTTPURL:      "http://gateway.lan:8080",
				HTTPURLTLS:   "https://gateway.lan:8443",
			}},
	} {
		t.Run(test.name, func(t *testing.T) {
			server, _ := admintest.NewServer(t, func(o *admin.Options, _ *broker.Options) {
				if test.change != nil {
					test.change(o)
				}
			})
			r := httptest.NewRequest(http.MethodGet, "/lookup/v2/topic/persistent/public/default/x", nil)
			r = r.WithContext(withLocalAddr(r, local))
			r.Host = test.host
			if strings.HasSuffix(test.host, ":8443") {
				r.TLS = &tls.ConnectionState{}
			}

			w := httptest.NewRecorder()
			server.ServeHTTP(w, r)
			var got topics.LookupData
			if err := json.Unmarshal(w.Body.Bytes(), &got); err != nil {
				t.Fatal(err)
			}

			test.want.NativeURL = test.want.BrokerURL
			if got != test.want {
				t.Errorf("got %+v, want %+v", got, test.want)
			}
		})
	}
}

func TestWithoutAutoCreation(t *testing.T) {
	server, _ := admintest.NewServer(t, func(_ *admin.Options, bo *broker.Options) { bo.AutoCreate = false })
	for _, test := range []struct {
		method, path string
		status       int
		answer       string
	}{
		{
			"GET", "/lookup/v2/topic/persistent/public/default/y", 404,
			`{"reason":"Topic not found persistent://public/default/y"}`,
		},
		{
			"GET",
			"/admin/v2/persistent/public/default/y/partitions?checkAllowAutoCreation=true",
			404,
			`{"reason":"Topic persistent://public/default/y not found"}`,
		},
		{
			"PUT",
			"/admin/v2/persistent/public/default/y/subscription/s",
			412,
			`{"reason":"Topic does not exist and cannot be auto-created"}`,
		},
		{"PUT", "/admin/v2/persistent/public/default/y", 204, ""},
		{"PUT", "/admin/v2/persistent/public/default/y/subscription/s", 204, ""},
		{
			"GET",
			"/admin/v2/persistent/pulsar/system/transaction_coordinator_assign/partitions?checkAllowAutoCreation=true",
			200,
			`{"partitions":1,"deleted":false}`,
		},
		{
			"PUT", "/admin/v2/persistent/public/default/p/partitions", 406,
			`{"reason":"Number of partitions should be more than 0"}`,
		},
	} {
		got := admintest.Do(server, test.method, test.path, "", "")
		if got.Code != test.status || got.Body.String() != test.answer {
			t.Errorf("%s %s: %d %s, want %d %s", test.method, test.path, got.Code, got.Body, test.status, test.answer)
		}
	}
}

func withLocalAddr(r *http.Request, local net.Addr) context.Context {
	return context.WithValue(r.Context(), http.LocalAddrContextKey, local)
}
