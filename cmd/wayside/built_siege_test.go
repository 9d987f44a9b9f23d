package main

import (
	"bytes"
	"context"
	"net"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/apache/pulsar-client-go/pulsar"
	"golang.org/x/sys/unix"

	"wayside/cmd/wayside/internal/cmdtest"
	"wayside/wire"
)

const (
	siegeRate  = 500 // hostile connections a second: 10,000 in a measured turn
	siegeHosts = 7
	// What a siege may cost: the lobbies of four listeners hold 128 + 32 + 64 + 64, each one more
	// that waits, and the newcomers have some.
	siegeDescriptors = 320
	siegeMiB         = 32
)

// mischief is what a hostile client sends at once, and then each second.
type mischief struct{ first, then []byte }

func mischiefs() []mischief {
	const longConnect = "\x00\x00\xf0\x04\x00\x00\xf0\x00\x08\x02"
	return []mischief{
		{}, // silent
		{[]byte("\x00\x00\x0f\x04\x00\x00\x0f\x00\x08\x02"), []byte("x")}, // a login, a byte a second
		{[]byte(longConnect), bytes.Repeat([]byte("x"), 1<<10)},
		{[]byte("\x7f\xff\xff\xff"), bytes.Repeat([]byte("x"), 1<<10)}, // a frame without end
		{nil, bytes.Repeat([]byte(wire.PingFrame), 100)},               // frames without end
		{[]byte("\x16\x03\x01\x00\x08garbage!"), nil},
		{[]byte("\x16\x03\x01\x3f\xff"), []byte("x")},
		{[]byte("GET / HTTP/1.1\r\nHost: x\r\n\r\n"), nil},
		{[]byte("GET / HTTP/1.1\r\nHost: "), []byte("x")},
	}
}

// Hostile connections at all four listeners hold up neither a publisher nor newcomers, cost
// bounded memory, descriptors and log, and are all closed by the broker.
func TestBuiltSiege(t *testing.T) {
	t.Parallel()
	length, judged := measuring(t, 5*time.Second)
	dir := t.TempDir()
	cert, key := cmdtest.SelfSignedCert(t, "broker")
	roots := filepath.Join(dir, "pair")
	cmdtest.WriteFile(t, roots, slices.Concat(cert, key))
	b := launch(t, filepath.Join(dir, "data"), sets("listen.pulsar_tls=127.0.0.1:0", "listen.admin_tls=127.0.0.1:0", "tls.cert_file="+roots, "tls.key_file="+roots)...)
	p := producerOf(t, b.official(), pulsar.ProducerOptions{Topic: "t", DisableBatching: true})
	var ratios []float64
	for turn := 0; turn == 0 || judged && turn < 3; turn++ {
		peace := slowest(t, p, length)
		descriptors, goroutines := b.descriptors(), b.figure("go_goroutines")
		h := &horde{t: t}
		h.besiege(b, int(length.Seconds()*siegeRate))
		war := slowest(t, p, length)
		waited := b.newcomers(roots)
		cmdtest.Eventually(t, "all are gone", func() bool {
			return h.spent() && b.descriptors() <= descriptors+2 && b.figure("go_goroutines") <= goroutines+2
		})
		h.leave()
		t.Logf("%d connections: p99 %v without, %v with; at most %.1f MiB and %d descriptors more; newcomers served in %v; %d lines of log",
			len(h.all), peace, war, h.memory, h.descriptors-descriptors, waited, strings.Count(b.stderr(), "\n"))
		if h.memory > siegeMiB || h.descriptors-descriptors > siegeDescriptors || strings.Count(b.stderr(), "\n") > 200*(turn+1) {
			t.Error("that is too much")
		}
		ratios = append(ratios, float64(war)/float64(peace))
	}
	if t.Logf("p99 with by without: %.2f", ratios); judged && median(ratios) > 2 {
		t.Error("want 2 at most")
	}
}

// slowest publishes up to 200 messages a second, and tells the 99th percentile of their times.
func slowest(t *testing.T, p pulsar.Producer, length time.Duration) time.Duration {
	var took []time.Duration
	for end := time.Now().Add(length); time.Now().Before(end); time.Sleep(5 * time.Millisecond) {
		began := time.Now()
		publish(t, p, "21.5")
		took = append(took, time.Since(began))
	}
	slices.Sort(took)
	return took[len(took)*99/100].Round(time.Microsecond)
}

// newcomers come by all four listeners, one after the other.
func (p *process) newcomers(roots string) time.Duration {
	began := time.Now()
	for _, url := range []string{p.admin, "https://" + p.address("admin_tls")} { // whose lookups lead to the other two
		c := securely(p.t, url, roots, nil)
		publish(p.t, producerOf(p.t, c, pulsarProducer("t")), "new here")
		c.Close()
	}
	return time.Since(began).Round(time.Millisecond)
}

// horde keeps its connections open, whatever it is told.
type horde struct {
	t     *testing.T
	all   []net.Conn // nil for one that has failed
	spent func() bool
	leave func()

	memory      float64 // the broker's most
	descriptors int
}

// besiege begins to make n connections; spent tells when all are made.
func (h *horde) besiege(b *process, n int) {
	var files unix.Rlimit
	if err := unix.Getrlimit(unix.RLIMIT_NOFILE, &files); err != nil || files.Cur < uint64(n)+500 {
		h.t.Fatalf("%d connections want more than %d open files: raise ulimit -Hn", n, files.Cur)
	}
	doors, ways := []string{b.address("pulsar"), b.address("pulsar_tls"), b.address("admin"), b.address("admin_tls")}, mischiefs()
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
				h.memory, h.descriptors = max(h.memory, b.memory()), max(h.descriptors, b.descriptors())
			}
			if i >= n {
				made()
				continue
			}
			from := net.Dialer{LocalAddr: &net.TCPAddr{IP: net.IPv4(127, 0, 0, byte(2+i%siegeHosts))}, Timeout: cmdtest.Timeout}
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
	_ = h.all[i].SetWriteDeadline(time.Now().Add(time.Second)) // the write tells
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
