package uplink

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"strings"
	"testing"
	"time"

	"wayside/edge/listener"
)

// TL-05 of the cases that people met with other brokers: a certificate that is no good shows
// as a number nobody can read. Here whose it is, its dates, the host and the time here are
// told, and the clock is named where it is the reason.
func TestFieldTL05CertificatesAreToldInWords(t *testing.T) {
	now := time.Now()
	day := 24 * time.Hour
	dated := func(from, until time.Duration) func(*x509.Certificate) {
		return func(c *x509.Certificate) { c.NotBefore, c.NotAfter = now.Add(from), now.Add(until) }
	}
	good, goodPEM := selfSigned(t)
	for _, c := range []struct {
		name   string
		cert   func(*x509.Certificate)
		server func(*tls.Config)
		client func(*Options)
		want   []string
	}{
		{"expired", dated(-9*day, -day), nil, nil, []string{"certificate for 127.0.0.1 expired on " + listener.FormatTime(now.Add(-day)), "the system time is " + listener.FormatTime(now), "set the clock"}},
		{"not yet valid", dated(day, 9*day), nil, nil, []string{"certificate for 127.0.0.1 is not valid before " + listener.FormatTime(now.Add(day)), "set the clock"}},
		{"by a clock that is wrong", nil, nil, func(o *Options) { o.Clock = func() time.Time { return now.AddDate(-3, 0, 0) } },
			[]string{"certificate for 127.0.0.1 is not valid before " + listener.FormatTime(now.Add(-time.Hour)), "the system time is " + listener.FormatTime(now.AddDate(-3, 0, 0)), "set the clock"}},
		{"other host", func(c *x509.Certificate) { c.IPAddresses, c.DNSNames = nil, []string{"pulsar.example.com"} }, nil, nil, []string{"is for pulsar.example.com, not for 127.0.0.1", "uplink.tls.server_name"}},
		{"unknown authority", nil, nil, func(o *Options) { o.Auth.Roots = func() ([]byte, error) { return goodPEM, nil } }, []string{"is issued by CN=stub, which is not a trusted CA", "uplink.tls.ca_file"}},
		{"no certificate of ours", nil, func(s *tls.Config) { s.ClientAuth = tls.RequireAnyClientCert }, nil, []string{"it wants a certificate of ours", "uplink.auth.tls"}},
		{"one that it does not know", nil, func(s *tls.Config) { s.ClientAuth, s.ClientCAs = tls.RequireAndVerifyClientCert, x509.NewCertPool() },
			func(o *Options) { o.Auth.Certificate = func() (*tls.Certificate, error) { return &good, nil } },
			[]string{"does not accept us", "our certificate for 127.0.0.1 is valid until " + listener.FormatTime(good.Leaf.NotAfter), "here it is " + listener.FormatTime(now)}},
		{"old TLS", nil, func(s *tls.Config) { s.MinVersion, s.MaxVersion = tls.VersionTLS10, tls.VersionTLS10 }, nil, []string{"no TLS of 1.2 or later"}},
	} {
		t.Run(c.name, func(t *testing.T) {
			cert, pem := certified(t, c.cert)
			server := &tls.Config{Certificates: []tls.Certificate{cert}}
			if c.server != nil {
				c.server(server)
			}
			l, err := tls.Listen("tcp", "127.0.0.1:0", server)
			if err != nil {
				t.Fatal(err)
			}
			cloud := startFakeCloudOn(t, l, "pulsar+ssl")
			o := testOptions(cloud.url(), Route{From: "a"})
			o.Clock = func() time.Time { return now }
			o.Auth.Roots = func() ([]byte, error) { return pem, nil }
			if c.client != nil {
				c.client(&o)
			}
			_, err = Probe(context.Background(), o)
			if err == nil {
				t.Fatal("is let in")
			}
			for _, want := range append(c.want, "TLS with "+l.Addr().String()) {
				if !strings.Contains(err.Error(), want) {
					t.Errorf("%v\nlacks %q", err, want)
				}
			}
		})
	}
}

// A plain URL for a port with TLS, and the other way round, are told from a dead link.
func TestWrongPort(t *testing.T) {
	cert, _ := selfSigned(t)
	secure, err := tls.Listen("tcp", "127.0.0.1:0", &tls.Config{Certificates: []tls.Certificate{cert}})
	if err != nil {
		t.Fatal(err)
	}
	for _, c := range []struct {
		cloud       *fakeCloud
		scheme, say string
	}{
		{startFakeCloudOn(t, secure, "pulsar+ssl"), "pulsar://", "its port for pulsar://?"},
		{startFakeCloud(t), "pulsar+ssl://", "its port for pulsar+ssl://?"},
	} {
		_, err := Probe(context.Background(), testOptions(c.scheme+c.cloud.l.Addr().String(), Route{From: "a"}))
		if err == nil || !strings.Contains(err.Error(), c.say) {
			t.Errorf("%s: %v", c.scheme, err)
		}
	}
}

// Through a tunnel or proxy the host that is dialled is not the one that answers: its name is
// told to the proxy and looked for in the certificate.
func TestServerName(t *testing.T) {
	cert, pem := certified(t, func(c *x509.Certificate) { c.IPAddresses, c.DNSNames = nil, []string{"pulsar.example.com"} })
	told := make(chan string, 10)
	l, err := tls.Listen("tcp", "127.0.0.1:0", &tls.Config{GetCertificate: func(h *tls.ClientHelloInfo) (*tls.Certificate, error) {
		told <- h.ServerName
		return &cert, nil
	}})
	if err != nil {
		t.Fatal(err)
	}
	o := testOptions(startFakeCloudOn(t, l, "pulsar+ssl").url(), Route{From: "a"})
	o.Auth.Roots = func() ([]byte, error) { return pem, nil }
	o.Auth.ServerName = "pulsar.example.com"
	if _, err := Probe(context.Background(), o); err != nil {
		t.Fatal(err)
	}
	for range 2 { // ours, and the official client's
		if name := <-told; name != "pulsar.example.com" {
			t.Errorf("told %q", name)
		}
	}
}
