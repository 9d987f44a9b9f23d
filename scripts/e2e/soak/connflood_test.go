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
	siegeRate  = 500 // hostile connections per second; 10,000 in a measured round
	siegeHosts = 7
	// The limits during a flood. The four listeners admit 128 + 32 + 64 + 64 unauthenticated
	// connections, plus one waiting connection each. The legitimate clients need a few more.
	siegeDescriptors = 320
	siegeMiB         = 32
)

// An attack is what a hostile client sends on connecting, and then once per second.
type mischief struct{ first, then []byte }

func mischiefs() []mischief {
	const longConnect = "\x00\x00\xf0\x04\x00\x00\xf0\x00\x08\x02"
	return []mischief{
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
	length, judged := harness.Duration(t, 5*time.Second)
	roots, tlsAddr, adminTLSAddr := harness.CertificateFile(t), harness.FreeAddr(), harness.FreeAddr()
	b := harness.StartBroker(t, t.TempDir(), harness.Set("listen.pulsar_tls="+tlsAddr, "listen.admin_tls="+adminTLSAddr, "tls.cert_file="+roots, "tls.key_file="+roots)...)
	p := harness.NewProducer(t, b.Client(), pulsar.ProducerOptions{Topic: "t", DisableBatching: true})
	var ratios []float64
	for turn := 0; turn == 0 || judged && turn < 3; turn++ {
		peace := harness.PublishP99(t, p, length)
		descriptors, goroutines := b.Descriptors(), b.Metric("go_goroutines")
		h := &horde{t: t}
		h.besiege(b, []string{b.Addr(), tlsAddr, b.Config.AdminAddr, adminTLSAddr}, int(length.Seconds()*siegeRate))
		war := harness.PublishP99(t, p, length)
		waited := newcomers(t, roots, b.AdminURL, "https://"+adminTLSAddr)
		harness.Eventually(t, "the broker to close all hostile connections", func() bool {
			return h.spent() && b.Descriptors() <= descriptors+2 && b.Metric("go_goroutines") <= goroutines+2
		})
		h.leave()
		t.Logf("%d connections: p99 %v without, %v with; peak %.1f MiB and %d additional descriptors; new clients served in %v; %d log lines",
			len(h.all), peace, war, h.memory, h.descriptors-descriptors, waited, b.LogLines())
		if h.memory > siegeMiB || h.descriptors-descriptors > siegeDescriptors || b.LogLines() > 200*(turn+1) {
			t.Error("memory, descriptors or log lines exceed their limit")
		}
		ratios = append(ratios, float64(war)/float64(peace))
	}
	if t.Logf("p99 with the flood / without: %.2f", ratios); judged && harness.Median(ratios) > 2 {
		t.Error("want at most 2")
	}
}

// publishAsNewClients publishes with one new client per admin URL, and returns the total time.
func newcomers(t *testing.T, roots string, urls ...string) time.Duration {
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
type horde struct {
	t     *testing.T
	all   []net.Conn // nil once a write has failed
	spent func() bool
	leave func()

	memory      float64 // the broker's peak, in MiB
	descriptors int
}

// start opens n connections to addrs in the background. h.done reports when all have been opened.
func (h *horde) besiege(b *harness.Broker, doors []string, n int) {
	var files unix.Rlimit
	if err := unix.Getrlimit(unix.RLIMIT_NOFILE, &files); err != nil || files.Cur < uint64(n)+500 {
		h.t.Fatalf("%d connections exceed the limit of %d open files: raise ulimit -Hn", n, files.Cur)
	}
	ways := mischiefs()
	ctx, cancel := context.WithCancel(h.t.Context())
	making, made := context.WithCancel(ctx)
	var running sync.WaitGroup
	running.Go(func() {
		defer made()
		for i, began := 0, time.Now(); ctx.Err() == nil; i++ {
			time.Sleep(time.Until(began.Add(time.Duration(i) * time.Second / siegeRate)))
			for old := i % siegeRate; old < len(h.all); old += siegeRate {
				h.send(old, ways[old%len(ways)].then)
			}
			if i%(siegeRate/10) == 0 {
				h.memory, h.descriptors = max(h.memory, b.MemoryMiB()), max(h.descriptors, b.Descriptors())
			}
			if i >= n {
				made()
				continue
			}
			from := net.Dialer{LocalAddr: &net.TCPAddr{IP: net.IPv4(127, 0, 0, byte(2+i%siegeHosts))}, Timeout: harness.Timeout}
			conn, err := from.Dial("tcp", doors[i%len(doors)])
			if err != nil {
				h.t.Error(err)
				return
			}
			h.all = append(h.all, conn)
			h.send(i, ways[i%len(ways)].first)
		}
	})
	h.spent = func() bool { return making.Err() != nil }
	h.leave = func() {
		cancel()
		running.Wait()
		for i := range h.all {
			h.drop(i)
		}
	}
	h.t.Cleanup(h.leave)
}

func (h *horde) send(i int, data []byte) {
	if h.all[i] == nil || data == nil {
		return
	}
	_ = h.all[i].SetWriteDeadline(time.Now().Add(time.Second)) // Write reports a closed connection
	if _, err := h.all[i].Write(data); err != nil {
		h.drop(i)
	}
}

func (h *horde) drop(i int) {
	if h.all[i] != nil {
		_ = h.all[i].Close()
		h.all[i] = nil
	}
}
