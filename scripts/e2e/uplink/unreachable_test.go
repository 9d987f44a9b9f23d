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
func TestOutageRetriesAreBounded(t *testing.T) {
	cloud := harness.FindPulsar(t).URL
	secure := harness.Env(t, "WAYSIDE_PULSAR_TLS")
	resolver := startEmptyDNS(t)
	roots := harness.CertificateFile(t)
	token := harness.TempFile(t, []byte("no.such.token"))
	for name, r := range map[string]outage{
		"credentials": {"credentials", 1, harness.Set("uplink.url="+cloud, "uplink.auth.token_file="+token)},
		"CA":          {"certificate", 1, harness.Set("uplink.url="+secure, "uplink.tls.ca_file="+roots)},
		"port":        {"refuse", 1, harness.Set("uplink.url=pulsar://127.0.0.1:1")},
		"name":        {"does not exist in DNS", 2, harness.Set("uplink.url=pulsar://cloud.invalid:6650")},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			r.run(t, resolver)
		})
	}
}

// An outage is one reason for the cloud to be unreachable.
type outage struct {
	reason   string // expected in the status
	connects int    // connect calls per attempt; a name lookup queries two address families
	args     []string
}

func (o outage) run(t *testing.T, resolver string) {
	const topics, maxAttempts, maxLines = 100, 60, 200
	// go_goroutines includes the varying number of goroutines that serve the scrape. A leak of one
	// for each attempt would add about 20 in an hour at the slowest retry rate.
	const scrapeNoise = 3
	total, _ := harness.Duration(t, time.Hour)
	first := min(5*time.Minute, total/3)
	b := harness.StartBrokerWith(t, harness.Config{
		Command: []string{
			"unshare", "--mount", "sh", "-c", `mount --bind "$0" /etc/resolv.conf && exec "$@"`, resolver,
			harness.Env(t, "WAYSIDE_BINARY"),
		},
		Dir: t.TempDir(), Args: append(o.args, harness.Set("uplink.routes=[{from: in-*}]")...),
	})
	connects := traceConnects(t, b)
	client := b.Client()

	for i := range topics {
		harness.Publish(t, harness.NewProducer(t, client, pulsar.ProducerOptions{Topic: fmt.Sprint("in-", i)}), "m")
	}

	client.Close()
	early := sampleResources(t, b, first)
	attempts := connects() / o.connects
	time.Sleep(total - 2*first)
	late := sampleResources(t, b, first)
	lines := b.LogLines()
	status := b.UplinkStatus()
	t.Logf("%d attempts in %v, %d in %v; %d log lines; at first %+v, at last %+v; %+v",
		attempts, first, connects()/o.connects, total, lines, early, late,
		fmt.Sprint(status.State, ": ", status.Reason))
	if attempts == 0 || attempts > maxAttempts || lines > maxLines || late.descriptors > early.descriptors ||
		late.goroutines > early.goroutines+scrapeNoise {
		t.Errorf("want 1 to %d attempts, at most %d log lines, and no growth", maxAttempts, maxLines)
	}

	if !strings.Contains(status.Reason, o.reason) {
		t.Errorf("the status does not mention %q", o.reason)
	}
}

type resources struct{ descriptors, goroutines float64 }

// sampleResources returns the broker's median descriptor and goroutine counts over a period.
func sampleResources(t *testing.T, b *harness.Broker, duration time.Duration) resources {
	var descriptors, goroutines []float64
	for end := time.Now().Add(duration); time.Now().Before(end); time.Sleep(duration / 30) {
		descriptors = append(descriptors, float64(b.Descriptors()))
		goroutines = append(goroutines, b.Metric("go_goroutines"))
	}

	return resources{harness.Median(descriptors), harness.Median(goroutines)}
}

// traceConnects counts calls of connect(2) from now on.
func traceConnects(t *testing.T, b *harness.Broker) (count func() int) {
	file := filepath.Join(t.TempDir(), "trace")
	tracer := exec.CommandContext(t.Context(), "strace", "-f", "-e", "trace=connect", "-e", "signal=none", "-o", file,
		"-p", strconv.Itoa(b.PID))
	harness.Must(t, tracer.Start())
	t.Cleanup(func() { _ = tracer.Wait() }) // the test's context kills it
	harness.Eventually(t, "strace to attach", func() bool { return b.ProcValue("status", "TracerPid") != 0 })

	return func() int {
		text, err := os.ReadFile(file)
		harness.Must(t, err)
		return strings.Count(string(text), " connect(")
	}
}

// startEmptyDNS starts a DNS server on loopback that answers NXDOMAIN, and returns a resolv.conf
// that uses it.
func startEmptyDNS(t *testing.T) string {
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

			packet[2] = packet[2] | answer
			packet[3] = noSuchName
			_, _ = server.WriteTo(packet[:n], from) // the resolver retries
		}
	})
	t.Cleanup(func() { server.Close(); running.Wait() })

	return harness.TempFile(t, []byte("nameserver "+address+"\nsearch .\n"))
}
