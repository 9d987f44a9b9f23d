package soak

import (
	"bytes"
	"context"
	"net"
	"sync"
	"testing"
	"time"

	"github.com/apache/pulsar-client-go/pulsar"
	"golang.org/x/sys/unix"

	"wayside/scripts/e2e/harness"
	"wayside/wire"
)

const (
	floodRate  = 500 // hostile connections per second; 10,000 in a measured round
	floodHosts = 7
	// The limits during a flood. 128 connections may be in their handshake, and 2,048 may wait for that.
	// The legitimate clients need a few more.
	floodDescriptors = 2208
	floodMiB         = 32
)

// An attack is what a hostile client sends on connecting, and then once per second.
type attack struct{ first, then []byte }

func attacks() []attack {
	const longConnect = "\x00\x00\xf0\x04\x00\x00\xf0\x00\x08\x02"
	return []attack{
		{}, // silent
		{[]byte("\x00\x00\x0f\x04\x00\x00\x0f\x00\x08\x02"), []byte("x")}, // a slow CONNECT
		{[]byte(longConnect), bytes.Repeat([]byte("x"), 1<<10)},
		{[]byte("\x7f\xff\xff\xff"), bytes.Repeat([]byte("x"), 1<<10)}, // an endless frame
		{nil, bytes.Repeat([]byte(wire.PingFrame), 100)},               // endless PINGs
		{[]byte("\x16\x03\x01\x00\x08garbage!"), nil},
		{[]byte("\x16\x03\x01\x3f\xff"), []byte("x")},
		{[]byte("GET / HTTP/1.1\r\nHost: x\r\n\r\n"), nil},
		{[]byte("GET / HTTP/1.1\r\nHost: "), []byte("x")},
	}
}

// Hostile connections on all four listeners delay neither a publisher nor new clients. Their
// memory, descriptors and log lines are bounded, and the broker closes them all.
func TestBuiltConnectionFlood(t *testing.T) {
	t.Parallel()
	duration, strict := harness.Duration(t, 5*time.Second)
	roots, tlsAddr, adminTLSAddr := harness.CertificateFile(t), harness.FreeAddr(), harness.FreeAddr()
	b := harness.StartBroker(t, t.TempDir(), harness.Set("listen.pulsar_tls="+tlsAddr, "listen.admin_tls="+adminTLSAddr, "tls.cert_file="+roots, "tls.key_file="+roots)...)
	p := harness.NewProducer(t, b.Client(), pulsar.ProducerOptions{Topic: "t", DisableBatching: true})
	var ratios []float64
	for round := 0; round == 0 || strict && round < 3; round++ {
		baseline := harness.PublishP99(t, p, duration)
		descriptors, goroutines := b.Descriptors(), b.Metric("go_goroutines")
		a := &attacker{t: t}
		a.start(b, []string{b.Addr(), tlsAddr, b.Config.AdminAddr, adminTLSAddr}, int(duration.Seconds()*floodRate))
		flooded := harness.PublishP99(t, p, duration)
		waited := publishAsNewClients(t, roots, b.AdminURL, "https://"+adminTLSAddr)
		harness.Eventually(t, "the broker to close all hostile connections", func() bool {
			return a.done() && b.Descriptors() <= descriptors+2 && b.Metric("go_goroutines") <= goroutines+2
		})
		a.stop()
		t.Logf("%d connections: p99 %v without, %v with; peak %.1f MiB and %d additional descriptors; new clients served in %v; %d log lines",
			len(a.conns), baseline, flooded, a.memory, a.descriptors-descriptors, waited, b.LogLines())
		if a.memory > floodMiB || a.descriptors-descriptors > floodDescriptors || b.LogLines() > 200*(round+1) {
			t.Error("memory, descriptors or log lines exceed their limit")
		}
		ratios = append(ratios, float64(flooded)/float64(baseline))
	}
	if t.Logf("p99 with the flood / without: %.2f", ratios); strict && harness.Median(ratios) > 2 {
		t.Error("want at most 2")
	}
}

// publishAsNewClients publishes with one new client per admin URL, and returns the total time.
func publishAsNewClients(t *testing.T, roots string, urls ...string) time.Duration {
	began := time.Now()
	for _, url := range urls { // their lookups lead to the two Pulsar listeners
		o := harness.ClientOptions(url)
		o.TLSTrustCertsFilePath, o.TLSValidateHostname = roots, true
		c, err := pulsar.NewClient(o)
		harness.Must(t, err)
		harness.Publish(t, harness.NewProducer(t, c, pulsar.ProducerOptions{Topic: "t", SendTimeout: harness.Timeout}), "x")
		c.Close()
	}
	return time.Since(began).Round(time.Millisecond)
}

// An attacker keeps its connections open, whatever the broker responds.
type attacker struct {
	t     *testing.T
	conns []net.Conn // nil once a write has failed
	done  func() bool
	stop  func()

	memory      float64 // the broker's peak, in MiB
	descriptors int
}

// start opens n connections to addrs in the background. a.done reports when all have been opened.
func (a *attacker) start(b *harness.Broker, addrs []string, n int) {
	var files unix.Rlimit
	if err := unix.Getrlimit(unix.RLIMIT_NOFILE, &files); err != nil || files.Cur < uint64(n)+500 {
		a.t.Fatalf("%d connections exceed the limit of %d open files: raise ulimit -Hn", n, files.Cur)
	}
	kinds := attacks()
	ctx, cancel := context.WithCancel(a.t.Context())
	opening, opened := context.WithCancel(ctx)
	var running sync.WaitGroup
	running.Go(func() {
		defer opened()
		for i, began := 0, time.Now(); ctx.Err() == nil; i++ {
			time.Sleep(time.Until(began.Add(time.Duration(i) * time.Second / floodRate)))
			for old := i % floodRate; old < len(a.conns); old += floodRate {
				a.send(old, kinds[old%len(kinds)].then)
			}
			if i%(floodRate/10) == 0 {
				a.memory, a.descriptors = max(a.memory, b.MemoryMiB()), max(a.descriptors, b.Descriptors())
			}
			if i >= n {
				opened()
				continue
			}
			from := net.Dialer{LocalAddr: &net.TCPAddr{IP: net.IPv4(127, 0, 0, byte(2+i%floodHosts))}, Timeout: harness.Timeout}
			conn, err := from.Dial("tcp", addrs[i%len(addrs)])
			if err != nil {
				a.t.Error(err)
				return
			}
			a.conns = append(a.conns, conn)
			a.send(i, kinds[i%len(kinds)].first)
		}
	})
	a.done = func() bool { return opening.Err() != nil }
	a.stop = func() {
		cancel()
		running.Wait()
		for i := range a.conns {
			a.drop(i)
		}
	}
	a.t.Cleanup(a.stop)
}

func (a *attacker) send(i int, data []byte) {
	if a.conns[i] == nil || data == nil {
		return
	}
	_ = a.conns[i].SetWriteDeadline(time.Now().Add(time.Second)) // Write reports a closed connection
	if _, err := a.conns[i].Write(data); err != nil {
		a.drop(i)
	}
}

func (a *attacker) drop(i int) {
	if a.conns[i] != nil {
		_ = a.conns[i].Close()
		a.conns[i] = nil
	}
}
