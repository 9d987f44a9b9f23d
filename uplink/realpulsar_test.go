package uplink

import (
	"fmt"
	"io"
	"net/http"
	"net/url"
	"os"
	"os/exec"
	"strconv"
	"strings"
	"testing"

	"wayside/wire/wiretest"
)

// realPulsar is the cloud, and the way to it through a meddling proxy.
type realPulsar struct {
	url   string
	run   string // program that controls it
	proxy *wiretest.Proxy
}

// edgeListener is the listener that the cloud advertises to those behind the proxy.
const edgeListener = "edge"

// findPulsar puts a proxy in front of the cloud, where the cloud tells the uplink to
// go: else the first lookup would lead around it.
func findPulsar(t *testing.T) *realPulsar {
	service, address := os.Getenv("WAYSIDE_PULSAR"), os.Getenv("WAYSIDE_PULSAR_EDGE")
	if service == "" {
		t.Skip("WAYSIDE_PULSAR names no real Pulsar: scripts/e2e/uplink/run starts one")
	}
	u, err := url.Parse(service)
	if err != nil {
		t.Fatal(err)
	}
	// Raw, for the sake of TCP: a connection that has lost bytes never goes on behind
	// them. Else what was sent later could be stored first, and the rest dropped.
	proxy, err := wiretest.StartProxy(wiretest.ProxyOptions{Target: u.Host, Listen: address, Raw: true})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { proxy.Close() })
	p := &realPulsar{url: service, run: os.Getenv("WAYSIDE_PULSAR_RUN"), proxy: proxy}
	if p.run == "" || address == "" {
		t.Fatal("WAYSIDE_PULSAR_RUN and WAYSIDE_PULSAR_EDGE are missing")
	}
	return p
}

// SetPartitions makes a partitioned topic of the cloud (PUT), or gives it more (POST).
func setPartitions(t *testing.T, method, topic string, n int) {
	t.Helper()
	q, err := http.NewRequest(method, os.Getenv("WAYSIDE_PULSAR_ADMIN")+"/admin/v2/persistent/public/default/"+topic+"/partitions", strings.NewReader(strconv.Itoa(n)))
	if err != nil {
		t.Fatal(err)
	}
	q.Header.Set("Content-Type", "application/json")
	answer, err := http.DefaultClient.Do(q)
	if err != nil {
		t.Fatal(err)
	}
	defer http.DefaultClient.CloseIdleConnections()
	defer answer.Body.Close()
	if text, _ := io.ReadAll(answer.Body); answer.StatusCode/100 != 2 {
		t.Fatalf("%s: %s %s", method, answer.Status, text)
	}
}

func (p *realPulsar) restart(how string) error {
	for _, verb := range []string{how, "start"} {
		cmd := exec.Command(p.run, verb)
		if out, err := cmd.CombinedOutput(); err != nil {
			return fmt.Errorf("%s %s: %w: %s", p.run, verb, err, out)
		}
	}
	return nil
}

// waysToCloud are those that scripts/e2e/uplink/run has made, apart from each other.
func waysToCloud() []string { return strings.Fields(os.Getenv("WAYSIDE_PULSAR_SITES")) }

// startWay puts a proxy into one of them that knows frames.
func startWay(t *testing.T, way string, watch func(wiretest.Direction, []byte)) *wiretest.Proxy {
	t.Helper()
	target, listen, _ := strings.Cut(way, "=")
	p, err := wiretest.StartProxy(wiretest.ProxyOptions{Target: target, Listen: listen, DropRest: true, OnFrame: watch})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { p.Close() })
	return p
}
