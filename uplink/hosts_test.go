package uplink

import (
	"crypto/tls"
	"net"
	"strings"
	"testing"
	"time"

	"wayside/wire"
	"wayside/wire/pulsarpb"
	"wayside/wire/wiretest"
)

// deadHost is an address on which nothing listens.
const deadHost = "127.0.0.1:1"

// proxyTo starts a proxy in front of a host.
func proxyTo(t *testing.T, host string) *wiretest.Proxy {
	t.Helper()
	p, err := wiretest.StartProxy(wiretest.ProxyOptions{Target: host, Raw: true})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { p.Close() })
	return p
}

// silentHost returns an address that accepts connections and never answers.
func silentHost(t *testing.T) string {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { l.Close() })
	return l.Addr().String()
}

// proxiedRig forwards to a cloud that, like a Pulsar proxy, is reached only
// through the hosts of the service URL.
func proxiedRig(t *testing.T, hosts func(live string) string) *fixture {
	return newFixture(t, func(o *Options) {
		o.URL = "pulsar://" + hosts(strings.TrimPrefix(o.URL, "pulsar://"))
	})
}

func TestLiveHostIsUsed(t *testing.T) {
	silent := silentHost(t)
	for name, hosts := range map[string]string{
		"dead first":   deadHost + ",LIVE",
		"dead last":    "LIVE," + deadHost,
		"silent first": silent + "," + silent + ",LIVE",
		"IPv6":         "[::1]:1,[::1]:2;LIVE",
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			r := proxiedRig(t, func(live string) string { return strings.Replace(hosts, "LIVE", live, 1) })
			r.cloud.set(func() { r.cloud.proxied = true })
			r.publish("in-a", 0, 10)
			r.expect("out-a", 10)
			if _, err := Probe(t.Context(), r.up.opts); err != nil {
				t.Errorf("Probe: %v", err)
			}
		})
	}
}

func TestFailoverBetweenHosts(t *testing.T) {
	var hosts [2]*wiretest.Proxy
	r := proxiedRig(t, func(live string) string {
		hosts = [2]*wiretest.Proxy{proxyTo(t, live), proxyTo(t, live)}
		return hosts[0].Addr() + "," + hosts[1].Addr()
	})
	r.cloud.set(func() { r.cloud.proxied = true })
	for i, failure := range []wiretest.Mode{wiretest.Reset, wiretest.Reset, wiretest.HalfOpen} {
		if err := hosts[i%2].SetMode(wiretest.Pass); err != nil {
			t.Fatal(err)
		}
		if err := hosts[1-i%2].SetMode(failure); err != nil {
			t.Fatal(err)
		}
		r.publish("in-a", 10*i, 10*i+10)
		r.expect("out-a", 10*i+10)
	}
}

func TestHostWithUntrustedCertificateIsSkipped(t *testing.T) {
	listen := func(cert tls.Certificate) *fakeCloud {
		l, err := tls.Listen("tcp", "127.0.0.1:0", &tls.Config{Certificates: []tls.Certificate{cert}})
		if err != nil {
			t.Fatal(err)
		}
		return startFakeCloudOn(t, l, "pulsar+ssl")
	}
	trusted, roots := selfSigned(t)
	untrusted, _ := selfSigned(t)
	good, bad := listen(trusted), listen(untrusted)
	good.set(func() { good.proxied = true })
	r := newFixture(t, func(o *Options) {
		o.URL, o.OperationTimeout = bad.url()+","+good.l.Addr().String(), 10*time.Second
		o.Auth.Roots = func() ([]byte, error) { return roots, nil }
	})
	r.cloud = good
	r.publish("in-a", 0, 10)
	r.expect("out-a", 10)
}

func TestErrorNamesEveryHost(t *testing.T) {
	_, err := Probe(t.Context(), testOptions("pulsar://127.0.0.1:1,127.0.0.1:2", Route{From: "a"}))
	if err == nil || !strings.Contains(err.Error(), "127.0.0.1:1") || !strings.Contains(err.Error(), "127.0.0.1:2") {
		t.Errorf("Probe = %v, want an error that names both hosts", err)
	}
}

// A host that completes the handshake but answers no lookup is given up.
func TestHostThatCannotServeIsSkipped(t *testing.T) {
	r := proxiedRig(t, func(live string) string {
		broken, err := wiretest.StartProxy(wiretest.ProxyOptions{Target: live})
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { broken.Close() })
		broken.DropFrames(func(_ wiretest.Direction, f wire.Frame) bool {
			c, err := wire.Decode(f.CommandBytes)
			return err == nil && c.GetType() == pulsarpb.BaseCommand_LOOKUP
		})
		return broken.Addr() + "," + live
	})
	r.publish("in-a", 0, 10)
	r.expect("out-a", 10)
}
