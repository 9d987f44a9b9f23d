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

// lines keeps what was logged.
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

// until waits for a text.
func (l *lines) until(t *testing.T, want string) {
	t.Helper()
	for end := time.Now().Add(patience); !strings.Contains(l.String(), want); time.Sleep(time.Millisecond) {
		if time.Now().After(end) {
			t.Fatalf("want %q in the log, got %q", want, l)
		}
	}
}

// open serves an echo behind a door.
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

// enter connects and hears its own word.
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

// Why a client does not come in is told with the side, the holder, the dates and the time here.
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
		want   []string // nil: it comes in
	}{
		{"good", Door{Pair: fixed(brokerPEM)}, good, nil},
		{"its certificate", Door{Pair: fixed(brokerPEM), Roots: fixed(devicePEM), Must: true}, with(device), nil},
		{"none, and none needed", Door{Pair: fixed(brokerPEM), Roots: fixed(devicePEM)}, good, nil},
		{"none", Door{Pair: fixed(brokerPEM), Roots: fixed(devicePEM), Must: true}, good, []string{"it shows no certificate, which tls.client_ca_file wants"}},
		{"a stranger's", Door{Pair: fixed(brokerPEM), Roots: fixed(devicePEM)}, with(stranger),
			[]string{"its certificate for stranger.example, 127.0.0.1 is from CN=stranger, whom nobody here trusts: see tls.client_ca_file"}},
		{"expired", Door{Pair: fixed(brokerPEM), Roots: fixed(latePEM)}, with(late),
			[]string{"its certificate for late.example, 127.0.0.1 has expired on " + Minute(now.Add(-time.Minute)), "and here it is " + Minute(now)[:10]}},
		{"not yet valid", Door{Pair: fixed(brokerPEM), Roots: fixed(earlyPEM)}, with(early), []string{"its certificate for early.example, 127.0.0.1 is valid from ", "the clock here is behind"}},
		{"ours is expired", Door{Pair: fixed(oldPEM)}, &tls.Config{RootCAs: trusting(old), ServerName: "old.example"},
			[]string{"it does not accept the broker (tls: ", "the broker's certificate for old.example, 127.0.0.1 has expired on " + Minute(now.Add(-24*time.Hour))}},
		{"ours is for another", Door{Pair: fixed(brokerPEM)}, &tls.Config{RootCAs: trusting(broker), ServerName: "gateway.lan"},
			[]string{"the broker's certificate for broker.example, 127.0.0.1 does not name gateway.lan, by which the client calls it"}},
		{"ours is unknown", Door{Pair: fixed(brokerPEM)}, &tls.Config{RootCAs: trusting(device), ServerName: "broker.example"},
			[]string{"is from CN=broker and valid until " + Minute(broker.Leaf.NotAfter), "does the client trust that authority?"}},
		{"old TLS", Door{Pair: fixed(brokerPEM)}, &tls.Config{RootCAs: trusting(broker), ServerName: "broker.example", MinVersion: tls.VersionTLS10, MaxVersion: tls.VersionTLS11},
			[]string{"it has no TLS of 1.2 or later"}},
		{"TLS 1.2", Door{Pair: fixed(brokerPEM)}, &tls.Config{RootCAs: trusting(broker), ServerName: "broker.example", MaxVersion: tls.VersionTLS12}, nil},
		{"no certificate of ours", Door{Pair: func() ([]byte, error) { return nil, errors.New("/etc/x: there is no such file") }}, good,
			[]string{"the broker has no certificate to show: /etc/x: there is no such file"}},
	} {
		t.Run(test.name, func(t *testing.T) {
			addr, log := open(t, test.door)
			_, err := enter(t, addr, test.client)
			if (err == nil) != (test.want == nil) {
				t.Fatalf("the client says %v", err)
			}
			for _, want := range test.want {
				log.until(t, want)
			}
		})
	}
}

// A renewed certificate is shown to the next client; those who are in stay.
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
		t.Error("the old certificate is still shown")
	}
	if _, err := enter(t, addr, &tls.Config{RootCAs: trusting(two)}); err != nil {
		t.Errorf("the new one: %v", err)
	}
	if err := echo(first); err != nil {
		t.Errorf("who was in was cut off: %v", err)
	}
}

// Other protocols are told apart, and who only looks is no matter for the log.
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
		log.until(t, "it does not speak TLS, which this port wants")
		conn.Close()
	}
	if n := strings.Count(log.String(), "\n"); n != 1 {
		t.Errorf("want one line, got %s", log)
	}
}

// Clients that say nothing are let go, and keep others out only until then, however many.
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
		if time.Now().After(end) { // a busy machine may take longer than that little
			t.Fatal(err)
		}
	}
	log.until(t, "its TLS handshake took longer than 100ms")
}
