package uplink

import (
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/apache/pulsar-client-go/pulsar"

	"wayside/scripts/e2e/harness"
)

// Whatever makes the cloud unreachable, the broker retries rarely regardless of the number of
// topics, leaks nothing, and reports the cause. The test uses the default backoff and runs for an
// hour.
func TestOutageRefusals(t *testing.T) {
	cloud, secure := harness.FindPulsar(t).URL, harness.Env(t, "WAYSIDE_PULSAR_TLS")
	resolver, roots, token := knowNoNames(t), harness.CertificateFile(t), harness.TempFile(t, []byte("no.such.token"))
	for name, r := range map[string]refusedFor{
		"credentials": {"credentials", 1, harness.Set("uplink.url="+cloud, "uplink.auth.token_file="+token)},
		"authority":   {"certificate", 1, harness.Set("uplink.url="+secure, "uplink.tls.ca_file="+roots)},
		"port":        {"refuse", 1, harness.Set("uplink.url=pulsar://127.0.0.1:1")},
		"name":        {"no such host", 2, harness.Set("uplink.url=pulsar://cloud.invalid:6650")},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			r.endure(t, resolver)
		})
	}
}

// An outage is one reason for the cloud to be unreachable.
type refusedFor struct {
	word     string // expected in the status
	connects int    // connect calls per attempt; a name lookup queries two address families
	args     []string
}

func (r refusedFor) endure(t *testing.T, resolver string) {
	const topics, mostAttempts, mostLines = 100, 60, 200
	whole, _ := harness.Duration(t, time.Hour)
	first := min(5*time.Minute, whole/3)
	b := harness.StartBrokerWith(t, harness.Config{
		Command: []string{"unshare", "--mount", "sh", "-c", `mount --bind "$0" /etc/resolv.conf && exec "$@"`, resolver, harness.Env(t, "WAYSIDE_BINARY")},
		Dir:     t.TempDir(), Args: append(r.args, harness.Set("uplink.routes=[{from: in-*}]")...),
	})
	connects, client := traceConnects(t, b), b.Client()
	for i := range topics {
		harness.Publish(t, harness.NewProducer(t, client, pulsar.ProducerOptions{Topic: fmt.Sprint("in-", i)}), "m")
	}
	client.Close()
	early := held(t, b, first)
	attempts := connects() / r.connects
	time.Sleep(whole - 2*first)
	late, lines := held(t, b, first), b.LogLines()
	status := b.UplinkStatus()
	t.Logf("%d attempts in %v, %d in %v; %d log lines; at first %+v, at last %+v; %+v",
		attempts, first, connects()/r.connects, whole, lines, early, late, status.State+": "+status.Reason)
	if attempts == 0 || attempts > mostAttempts || lines > mostLines || late.descriptors > early.descriptors || late.goroutines > early.goroutines {
		t.Errorf("want 1 to %d attempts, at most %d log lines, and no growth", mostAttempts, mostLines)
	}
	if !strings.Contains(status.Reason, r.word) {
		t.Errorf("the status does not mention %q", r.word)
	}
}

type holdings struct{ descriptors, goroutines float64 }

// sampleResources returns the broker's median descriptor and goroutine counts over a period.
func held(t *testing.T, p *harness.Broker, length time.Duration) holdings {
	var descriptors, goroutines []float64
	for end := time.Now().Add(length); time.Now().Before(end); time.Sleep(length / 30) {
		descriptors, goroutines = append(descriptors, float64(p.Descriptors())), append(goroutines, p.Metric("go_goroutines"))
	}
	return holdings{harness.Median(descriptors), harness.Median(goroutines)}
}

// traceConnects counts calls of connect(2) from now on.
func traceConnects(t *testing.T, p *harness.Broker) (count func() int) {
	file := filepath.Join(t.TempDir(), "trace")
	tracer := exec.CommandContext(t.Context(), "strace", "-f", "-e", "trace=connect", "-e", "signal=none", "-o", file, "-p", strconv.Itoa(p.PID))
	harness.Must(t, tracer.Start())
	t.Cleanup(func() { _ = tracer.Wait() }) // the test's context kills it
	harness.Eventually(t, "strace to attach", func() bool { return p.ProcValue("status", "TracerPid") != 0 })
	return func() int {
		text, err := os.ReadFile(file)
		harness.Must(t, err)
		return strings.Count(string(text), " connect(")
	}
}

// startEmptyDNS starts a DNS server on loopback that answers NXDOMAIN, and returns a resolv.conf
// that uses it.
func knowNoNames(t *testing.T) string {
	const address, answer, noSuchName = "127.0.53.53", 0x80, 0x83 // flags of RFC 1035, 4.1.1
	server, err := net.ListenPacket("udp", address+":53")
	harness.Must(t, err)
	var running sync.WaitGroup
	running.Go(func() {
		for packet := make([]byte, 1500); ; {
			n, from, err := server.ReadFrom(packet)
			if err != nil {
				return
			}
			packet[2], packet[3] = packet[2]|answer, noSuchName
			_, _ = server.WriteTo(packet[:n], from) // the resolver retries
		}
	})
	t.Cleanup(func() { server.Close(); running.Wait() })
	return harness.TempFile(t, []byte("nameserver "+address+"\nsearch .\n"))
}
