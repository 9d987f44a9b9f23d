package uplink

import (
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"wayside/edge/edgetest"
	"wayside/uplink/api"
	"wayside/wire/wiretest"
)

// selfSigned makes a certificate for the loopback, as key pair and as PEM.
func selfSigned(t *testing.T) (tls.Certificate, []byte) { return certified(t, nil) }

// certified makes one that differs from that.
func certified(t *testing.T, change func(*x509.Certificate)) (tls.Certificate, []byte) {
	t.Helper()
	pair, pem, err := wiretest.SelfSignedCert("stub", func(c *x509.Certificate) {
		c.DNSNames = nil
		if change != nil {
			change(c)
		}
	})
	if err != nil {
		t.Fatal(err)
	}
	return pair, pem
}

// tlsRig is a rig whose cloud speaks TLS, and wants a certificate if clients is set.
func tlsRig(t *testing.T, clients bool, change func(*Options, tls.Certificate, []byte)) *fixture {
	cert, roots := selfSigned(t)
	config := &tls.Config{Certificates: []tls.Certificate{cert}}
	if clients {
		config.ClientAuth = tls.RequireAndVerifyClientCert
		config.ClientCAs = x509.NewCertPool()
		config.ClientCAs.AppendCertsFromPEM(roots)
	}
	l, err := tls.Listen("tcp", "127.0.0.1:0", config)
	if err != nil {
		t.Fatal(err)
	}
	r := &fixture{t: t, cloud: startFakeCloudOn(t, l, "pulsar+ssl"), store: edgetest.NewMemStore()}
	o := testOptions(r.cloud.url(), Route{From: "in-*", To: "out-{1}"})
	change(&o, cert, roots)
	r.start(o)
	t.Cleanup(r.stop)
	return r
}

func TestTokenOverTLS(t *testing.T) {
	var asked atomic.Int64
	r := tlsRig(t, false, func(o *Options, _ tls.Certificate, roots []byte) {
		o.Auth.Roots = func() ([]byte, error) { return roots, nil }
		o.Auth.Token = func() (string, error) { return fmt.Sprint("token-", asked.Add(1)), nil }
	})
	r.publish("in-a", 0, 3)
	r.expect("out-a", 3)
	r.cloud.cut()
	r.publish("in-a", 3, 6)
	r.expect("out-a", 6)
	r.cloud.set(func() {
		// Asked again for the second connection: a renewed token takes effect.
		if n := len(r.cloud.shown); n < 2 || r.cloud.shown[0] == r.cloud.shown[n-1] || !strings.HasPrefix(r.cloud.shown[0], "token token-") {
			t.Errorf("%q", r.cloud.shown)
		}
	})
}

func TestClientCertificate(t *testing.T) {
	r := tlsRig(t, true, func(o *Options, cert tls.Certificate, roots []byte) {
		o.Auth.Roots = func() ([]byte, error) { return roots, nil }
		o.Auth.Certificate = func() (*tls.Certificate, error) { return &cert, nil }
	})
	r.publish("in-a", 0, 3)
	r.expect("out-a", 3)
}

// A cloud that cannot prove who it is gets nothing, and status says why.
func TestStrangerIsNotTrusted(t *testing.T) {
	r := tlsRig(t, false, func(*Options, tls.Certificate, []byte) {})
	r.publish("in-a", 0, 1)
	s := r.status("in-a", inState(api.Refused))
	if want := "TLS with " + r.cloud.l.Addr().String() + ": certificate for 127.0.0.1 is issued by CN=stub, which is not a trusted CA: check uplink.tls.ca_file"; s.Reason != want {
		t.Errorf("%+v", s)
	}
}

// basic is a user with a password that never changes.
func basic(user, password string) func() (string, string, error) {
	return func() (string, string, error) { return user, password, nil }
}

// Refused credentials are told apart from no network.
func TestDeniedLogin(t *testing.T) {
	r := newFixture(t, func(o *Options) { o.Auth.Basic = basic("me", "wrong") })
	r.cloud.set(func() { r.cloud.deny = "Failed to authenticate" })
	r.publish("in-a", 0, 1)
	s := r.status("in-a", inState(api.Refused))
	if s.Reason != "the cloud does not accept the credentials (Failed to authenticate)" {
		t.Errorf("%+v", s)
	}
	r.cloud.set(func() { r.cloud.deny = "" })
	r.expect("out-a", 1)
	if got := r.cloud.shown[len(r.cloud.shown)-1]; got != "basic me:wrong" {
		t.Errorf("%q", got)
	}
}

// What cannot be read is told with its reason, and read again.
func TestUnreadableCredentials(t *testing.T) {
	var there atomic.Bool
	read := func() error {
		if there.Load() {
			return nil
		}
		return errors.New("/etc/x: there is no such file")
	}
	for name, change := range map[string]func(*Auth, *tls.Certificate, []byte){
		"the credentials": func(a *Auth, _ *tls.Certificate, _ []byte) {
			a.Token = func() (string, error) { return "t", read() }
		},
		"our certificate": func(a *Auth, c *tls.Certificate, _ []byte) {
			a.Certificate = func() (*tls.Certificate, error) { return c, read() }
		},
		"the trusted certificates": func(a *Auth, _ *tls.Certificate, pem []byte) {
			a.Roots = func() ([]byte, error) { return pem, read() }
		},
	} {
		t.Run(name, func(t *testing.T) {
			there.Store(false)
			r := tlsRig(t, name == "our certificate", func(o *Options, cert tls.Certificate, roots []byte) {
				o.Auth.Roots = func() ([]byte, error) { return roots, nil }
				change(&o.Auth, &cert, roots)
			})
			r.publish("in-a", 0, 1)
			if s := r.status("in-a", inState(api.Refused)); s.Reason != name+" cannot be used: /etc/x: there is no such file" {
				t.Errorf("%+v", s)
			}
			there.Store(true)
			r.expect("out-a", 1)
		})
	}
}

// Other certificates may be trusted while running: what the cloud has renewed is taken by
// the next connection, and who is no longer trusted gets none.
func TestRenewedTrust(t *testing.T) {
	var shown atomic.Pointer[tls.Certificate]
	var trusted atomic.Pointer[[]byte]
	first, firstPEM := selfSigned(t)
	second, secondPEM := selfSigned(t)
	shown.Store(&first)
	trusted.Store(&firstPEM)
	l, err := tls.Listen("tcp", "127.0.0.1:0", &tls.Config{GetCertificate: func(*tls.ClientHelloInfo) (*tls.Certificate, error) { return shown.Load(), nil }})
	if err != nil {
		t.Fatal(err)
	}
	r := &fixture{t: t, cloud: startFakeCloudOn(t, l, "pulsar+ssl"), store: edgetest.NewMemStore()}
	o := testOptions(r.cloud.url(), Route{From: "in-*", To: "out-{1}"})
	o.Auth.Roots = func() ([]byte, error) { return *trusted.Load(), nil }
	r.start(o)
	t.Cleanup(r.stop)
	r.publish("in-a", 0, 1)
	r.expect("out-a", 1)
	shown.Store(&second)
	r.cloud.cut()
	r.publish("in-a", 1, 2)
	r.status("in-a", inState(api.Refused))
	trusted.Store(&secondPEM)
	r.expect("out-a", 2)
	trusted.Store(&firstPEM)
	r.cloud.cut()
	r.publish("in-a", 2, 3)
	r.status("in-a", inState(api.Refused))
	trusted.Store(&secondPEM)
	r.expect("out-a", 3)
}

// Whoever has renewed what was refused need not wait for the end of a long pause.
func TestReloadTriesAgain(t *testing.T) {
	r := newFixture(t, func(o *Options) { o.BackoffMin, o.RefusedBackoffMax = time.Hour, time.Hour })
	r.cloud.set(func() { r.cloud.deny = "expired" })
	r.publish("in-a", 0, 1)
	r.status("in-a", inState(api.Refused))
	r.cloud.set(func() { r.cloud.deny = "" })
	if err := r.up.Reload(r.up.opts.Routes, 0); err != nil {
		t.Fatal(err)
	}
	r.expect("out-a", 1)
}
