package auth

import (
	"crypto/tls"
	"crypto/x509"
	"errors"
	"log/slog"
	"net"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"go.uber.org/goleak"

	"wayside/edge/listener"
)

const patience = 10 * time.Second

// logBuffer collects log output from several goroutines.
type lines struct {
	mu   sync.Mutex
	text strings.Builder
}

func (l *lines) Write(p []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.text.Write(p)
}

func (l *lines) String() string {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.text.String()
}

// waitFor waits until the log contains want.
func (l *lines) until(t *testing.T, want string) {
	t.Helper()
	for end := time.Now().Add(patience); !strings.Contains(l.String(), want); time.Sleep(time.Millisecond) {
		if time.Now().After(end) {
			t.Fatalf("log does not contain %q: %q", want, l)
		}
	}
}

// startEcho starts an echo server on a TLS listener.
func open(t *testing.T, d Door) (addr string, log *lines) {
	t.Helper()
	leaks := goleak.IgnoreCurrent()
	log = &lines{}
	d.Complaints = &listener.LogLimiter{Log: slog.New(slog.NewTextHandler(log, nil))}
	if d.Clock == nil {
		d.Clock = time.Now
	}
	if d.Timeout == 0 {
		d.Timeout = patience
	}
	plain, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	l := Secure(plain, d)
	var serving sync.WaitGroup
	serving.Go(func() {
		for {
			conn, err := l.Accept()
			if errors.Is(err, net.ErrClosed) {
				return
			}
			serving.Go(func() {
				defer conn.Close()
				conn.SetDeadline(time.Now().Add(patience))
				buf := make([]byte, 64)
				for n, err := conn.Read(buf); err == nil; n, err = conn.Read(buf) {
					conn.Write(buf[:n])
				}
			})
		}
	})
	t.Cleanup(func() {
		l.Close()
		serving.Wait()
		goleak.VerifyNone(t, leaks)
	})
	return plain.Addr().String(), log
}

// dialEcho connects and checks that one byte is echoed.
func enter(t *testing.T, addr string, c *tls.Config) (*tls.Conn, error) {
	t.Helper()
	conn, err := tls.DialWithDialer(&net.Dialer{Timeout: patience}, "tcp", addr, c)
	if err != nil {
		return nil, err
	}
	t.Cleanup(func() { conn.Close() })
	return conn, echo(conn)
}

func echo(conn *tls.Conn) error {
	conn.SetDeadline(time.Now().Add(patience))
	if _, err := conn.Write([]byte("x")); err != nil {
		return err
	}
	_, err := conn.Read(make([]byte, 1))
	return err
}

func trusting(c tls.Certificate) *x509.CertPool {
	pool := x509.NewCertPool()
	pool.AddCert(c.Leaf)
	return pool
}

func fixed(pem []byte) func() ([]byte, error) { return func() ([]byte, error) { return pem, nil } }

func TestDoorTellsWhy(t *testing.T) {
	now := time.Now()
	broker, brokerPEM := certified(t, "broker", nil)
	old, oldPEM := certified(t, "old", func(c *x509.Certificate) { c.NotBefore, c.NotAfter = now.Add(-48*time.Hour), now.Add(-24*time.Hour) })
	device, devicePEM := certified(t, "device", nil)
	stranger, _ := certified(t, "stranger", nil)
	late, latePEM := certified(t, "late", func(c *x509.Certificate) { c.NotAfter = now.Add(-time.Minute) })
	early, earlyPEM := certified(t, "early", func(c *x509.Certificate) { c.NotBefore = now.Add(30 * time.Minute) })
	good := &tls.Config{RootCAs: trusting(broker), ServerName: "broker.example"}
	with := func(c tls.Certificate) *tls.Config {
		own := good.Clone()
		own.GetClientCertificate = func(*tls.CertificateRequestInfo) (*tls.Certificate, error) { return &c, nil }
		return own
	}
	for _, test := range []struct {
		name   string
		door   Door
		client *tls.Config
		want   []string // nil if the handshake succeeds
	}{
		{"good", Door{Pair: fixed(brokerPEM)}, good, nil},
		{"client certificate", Door{Pair: fixed(brokerPEM), Roots: fixed(devicePEM), Must: true}, with(device), nil},
		{"optional client certificate missing", Door{Pair: fixed(brokerPEM), Roots: fixed(devicePEM)}, good, nil},
		{"none", Door{Pair: fixed(brokerPEM), Roots: fixed(devicePEM), Must: true}, good, []string{"the client sent no certificate, but tls.client_ca_file requires one"}},
		{"unknown client CA", Door{Pair: fixed(brokerPEM), Roots: fixed(devicePEM)}, with(stranger),
			[]string{"certificate for stranger.example, 127.0.0.1 is issued by CN=stranger, which is not a trusted CA: check tls.client_ca_file"}},
		{"expired", Door{Pair: fixed(brokerPEM), Roots: fixed(latePEM)}, with(late),
			[]string{"certificate for late.example, 127.0.0.1 expired on " + Minute(now.Add(-time.Minute)), "the system time is " + Minute(now)[:10]}},
		{"not yet valid", Door{Pair: fixed(brokerPEM), Roots: fixed(earlyPEM)}, with(early), []string{"certificate for early.example, 127.0.0.1 is not valid before ", "set the clock"}},
		{"server certificate expired", Door{Pair: fixed(oldPEM)}, &tls.Config{RootCAs: trusting(old), ServerName: "old.example"},
			[]string{"the client rejected the broker (tls: ", "the broker's certificate for old.example, 127.0.0.1 expired on " + Minute(now.Add(-24*time.Hour))}},
		{"server name mismatch", Door{Pair: fixed(brokerPEM)}, &tls.Config{RootCAs: trusting(broker), ServerName: "gateway.lan"},
			[]string{"the broker's certificate for broker.example, 127.0.0.1 does not cover gateway.lan, the name that the client uses"}},
		{"unknown server CA", Door{Pair: fixed(brokerPEM)}, &tls.Config{RootCAs: trusting(device), ServerName: "broker.example"},
			[]string{"is issued by CN=broker and valid until " + Minute(broker.Leaf.NotAfter), "check that the client trusts this CA"}},
		{"TLS 1.1", Door{Pair: fixed(brokerPEM)}, &tls.Config{RootCAs: trusting(broker), ServerName: "broker.example", MinVersion: tls.VersionTLS10, MaxVersion: tls.VersionTLS11},
			[]string{"the client does not support TLS 1.2 or later"}},
		{"TLS 1.2", Door{Pair: fixed(brokerPEM)}, &tls.Config{RootCAs: trusting(broker), ServerName: "broker.example", MaxVersion: tls.VersionTLS12}, nil},
		{"server certificate missing", Door{Pair: func() ([]byte, error) { return nil, errors.New("/etc/x: no such file") }}, good,
			[]string{"the broker has no usable certificate: /etc/x: no such file"}},
	} {
		t.Run(test.name, func(t *testing.T) {
			addr, log := open(t, test.door)
			_, err := enter(t, addr, test.client)
			if (err == nil) != (test.want == nil) {
				t.Fatalf("client error: %v", err)
			}
			for _, want := range test.want {
				log.until(t, want)
			}
		})
	}
}

func TestDoorRenews(t *testing.T) {
	one, onePEM := certified(t, "one", nil)
	two, twoPEM := certified(t, "two", nil)
	var now atomic.Pointer[[]byte]
	now.Store(&onePEM)
	addr, _ := open(t, Door{Pair: func() ([]byte, error) { return *now.Load(), nil }})
	first, err := enter(t, addr, &tls.Config{RootCAs: trusting(one)})
	if err != nil {
		t.Fatal(err)
	}
	now.Store(&twoPEM)
	if _, err := enter(t, addr, &tls.Config{RootCAs: trusting(one)}); err == nil {
		t.Error("the old certificate is still in use")
	}
	if _, err := enter(t, addr, &tls.Config{RootCAs: trusting(two)}); err != nil {
		t.Errorf("handshake with the new certificate: %v", err)
	}
	if err := echo(first); err != nil {
		t.Errorf("the existing connection was closed: %v", err)
	}
}

func TestDoorMeetsOthers(t *testing.T) {
	_, pem := certified(t, "broker", nil)
	addr, log := open(t, Door{Pair: fixed(pem)})
	for _, word := range []string{"", "GET / HTTP/1.1\r\n\r\n"} {
		conn, err := net.DialTimeout("tcp", addr, patience)
		if err != nil {
			t.Fatal(err)
		}
		if _, err := conn.Write([]byte(word)); err != nil {
			t.Fatal(err)
		}
		if word == "" {
			conn.Close()
			continue
		}
		log.until(t, "the client does not use TLS, which this port requires")
		conn.Close()
	}
	if n := strings.Count(log.String(), "\n"); n != 1 {
		t.Errorf("want one log line, got %s", log)
	}
}

// Silent clients time out, and block others only until then.
func TestDoorHasLittlePatience(t *testing.T) {
	broker, pem := certified(t, "broker", nil)
	addr, log := open(t, Door{Pair: fixed(pem), Timeout: 100 * time.Millisecond})
	for range 2 * handshakes {
		conn, err := net.DialTimeout("tcp", addr, patience)
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { conn.Close() })
	}
	for end := time.Now().Add(patience); ; {
		_, err := enter(t, addr, &tls.Config{RootCAs: trusting(broker)})
		if err == nil {
			break
		}
		if time.Now().After(end) { // a loaded machine may need more than 100 ms
			t.Fatal(err)
		}
	}
	log.until(t, "the handshake timed out after 100ms")
}
