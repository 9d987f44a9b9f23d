package systemtest

import (
	"encoding/json"
	"net/http"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"wayside/cmd/wayside/internal/cmdtest"
	"wayside/cmd/wayside/internal/command/messages"
	"wayside/cmd/wayside/internal/exit"
)

func TestClientCommandsReportAnUnreachableBroker(t *testing.T) {
	t.Parallel()
	url := "pulsar://" + unusedAddress(t)

	for _, args := range [][]string{{"produce", "x", "-m", "y"}, {"consume", "x"}, {"demo"}} {
		run(t, "", append(args, "--url", url)...).
			want(t, exit.Unreachable, "", "wayside: broker not reachable: "+url+
				": connect: connection refused; check that a broker is running at this address")
	}
}

// The demo publishes readings, and prints a summary after SIGINT.
func TestDemo(t *testing.T) {
	t.Parallel()
	b := serve(t, t.TempDir())
	d := start(t, cmdtest.Env(), "demo", "--url", b.url, "--sensors", "6", "--rate", "50")
	run(t, "", "consume", "humidity", "-n", "1", "--from", "earliest", "--url", b.url).want(t, exit.OK,
		`"unit":"%"`, anything)
	d.signals <- syscall.SIGINT
	if code := d.wait(); code != exit.OK {
		t.Errorf("exit %d: %s", code, d.stderr())
	}

	if out := d.stdout.String(); strings.Count(out, " confirmed in ") != 3 || strings.Contains(out, "humidity: 0 ") {
		t.Errorf("unexpected summary:\n%s", out)
	}
}

// Messages and acknowledgements both survive restarts.
func TestServeProduceConsume(t *testing.T) {
	t.Parallel()
	dir := filepath.Join(t.TempDir(), "data")
	b := serve(t, dir)
	run(t, "", "consume", "temperature", "--url", b.url, "-s", "display", "-n", "0", "--from", "elsewhere").
		want(t, exit.Usage, "", "wayside: invalid usage: --from elsewhere: expected earliest or latest")
	run(t, "21.5\n21.7\n", "produce", "temperature", "--url", b.url, "-k", "sensor-1", "-p", "unit=C").want(t,
		exit.OK, "2 confirmed", "")
	run(t, "", "produce", "public/default/temperature", "--url", b.url, "-m", "a", "-m", "b", "-n", "3").want(t,
		exit.OK, "3 confirmed", "")
	b.stop()

	b = serve(t, dir)
	res := run(t, "", "consume", "temperature", "--url", b.url, "-s", "display",
		"--from", "earliest", "-n", "2", "--json")
	res.want(t, exit.OK, anything, "")
	checkMessages(t, res.stdout, "21.5", "21.7")
	b.stop()

	b = serve(t, dir)
	run(t, "", "consume", "temperature", "--url", b.url, "-s", "display", "-t", "shared", "-n", "3").want(t,
		exit.OK, "a\nb\na\n", "")
	b.stop()
}

func checkMessages(t *testing.T, lines string, payloads ...string) {
	t.Helper()
	got := strings.Split(strings.TrimSpace(lines), "\n")
	if len(got) != len(payloads) {
		t.Fatalf("%d messages, want %d:\n%s", len(got), len(payloads), lines)
	}

	for i, line := range got {
		var m messages.JSON
		if err := json.Unmarshal([]byte(line), &m); err != nil {
			t.Fatal(err)
		}

		if m.Payload == nil || *m.Payload != payloads[i] || m.Key != "sensor-1" || m.Properties["unit"] != "C" ||
			m.Topic != "persistent://public/default/temperature" {
			t.Errorf("message %d is %s", i, line)
		}
	}
}

// The official client sends a nil payload as a null value, which compaction takes for a deletion.
func TestProduceSendsEmptyLineAsEmptyValue(t *testing.T) {
	t.Parallel()
	b := serve(t, t.TempDir())
	defer b.stop()

	reader := newConsumer(t, b.client(), "in", "check")
	defer reader.Close()

	run(t, "\n", "produce", "in", "--url", b.url).want(t, exit.OK, "1 confirmed", "")
	m, err := reader.Receive(t.Context())
	if err != nil {
		t.Fatal(err)
	}

	if m.IsNullValue() {
		t.Error("the empty line arrived as a null value")
	}
}

func TestConsumeWaitsForAMissingTopicAndCreatesNothing(t *testing.T) {
	t.Parallel()

	for _, partitions := range []string{"0", "2"} {
		b := serve(t, t.TempDir(), setFlags("topics.auto_partitions="+partitions)...)
		c := start(t, cmdtest.Env(), "consume", "temprature", "-n", "1", "--url", b.url)
		cmdtest.Eventually(t, "consume starts", func() bool {
			return c.stderr() != "" || b.metric("pulsar_broker_consumers_count") != "0"
		})
		if code, topics := b.get("/admin/v2/persistent/public/default"); code != http.StatusOK || topics != "[]" {
			t.Fatalf("reading created topics: %d %s", code, topics)
		}

		if !strings.Contains(c.stderr(), "persistent://public/default/temprature does not exist yet") {
			t.Errorf("stderr = %q, want a notice that the topic is missing", c.stderr())
		}

		run(t, "", "produce", "temprature", "-m", "first", "--url", b.url).want(t, exit.OK, anything, "")
		if code := c.wait(); code != exit.OK || c.stdout.String() != "first\n" {
			t.Errorf("exit %d, output %q, want the first message", code, c.stdout.String())
		}
	}
}

func TestClientErrorsIncludeAdvice(t *testing.T) {
	t.Parallel()
	b := serveWithAuth(t)
	dir := t.TempDir()
	b.tokens["key"] = "\x01\xfe"
	for _, c := range []struct {
		url, role, topic string
		code             int
		want             string
	}{
		{b.url, "none", "t", exit.Failure, "with --token-file"},
		{b.url, "wrong", "t", exit.Failure, "the broker does not accept the credentials"},
		{b.url, "key", "t", exit.Usage, "wayside token create"},
		{b.url, "other", "t", exit.Failure, "wayside permissions grant"},
		{b.url, "root", "public/missing/t", exit.Failure, "that its namespace exists"},
		{"pulsar+ssl://" + b.address("pulsar"), "root", "t", exit.Failure, "for pulsar+ssl://"},
		{"pulsar://" + b.address("admin"), "root", "t", exit.Failure, "is the address for pulsar://"},
	} {
		cmdtest.WriteFile(t, filepath.Join(dir, c.role), []byte(b.tokens[c.role]))

		for _, verb := range []string{"produce", "consume"} {
			run(t, "", verb, c.topic, "--url", c.url, "--token-file", filepath.Join(dir, c.role)).want(t, c.code, "",
				c.want)
		}
	}

	run(t, "", "status", "--admin", b.url).want(t, exit.Usage, "", "expected http://")
}

// The uplink, doctor and the client commands all use the one host of a service
// URL that works.
func TestServiceURLWithDeadHosts(t *testing.T) {
	t.Parallel()
	cloud := serve(t, t.TempDir())
	defer cloud.stop()

	reader := newConsumer(t, cloud.client(), "in", "check")
	defer reader.Close()

	url := "pulsar://127.0.0.1:1,[::1]:1," + strings.TrimPrefix(cloud.url, "pulsar://")
	args := setFlags("uplink.url="+url, "uplink.routes=[{from: in}]")

	report := runDoctor(t, exit.OK, append(args, "--data", filepath.Join(t.TempDir(), "d"), "--listen", "127.0.0.1:0",
		"--admin", "127.0.0.1:0")...)
	wantLine(t, report, "warn", "uplink", "127.0.0.1:1 is not reachable")

	run(t, "", "produce", "in", "-m", "direct", "--url", url).want(t, exit.OK, anything, anything)
	b := serve(t, t.TempDir(), args...)
	defer b.stop()

	run(t, "", "produce", "in", "-m", "forwarded", "--url", b.url).want(t, exit.OK, anything, anything)
	if got := strings.Join(receive(t, reader, 2), " "); got != "direct forwarded" {
		t.Errorf("the cloud has %q", got)
	}
}

func TestTLSNameMismatchAdviceNamesTheURLFlag(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	b, url, _ := serveTLS(t, dir)
	defer b.stop()

	url = strings.Replace(url, "127.0.0.1", "localhost", 1) // the certificate is for 127.0.0.1
	run(t, "", "produce", "t", "-m", "x", "--url", url, "--ca-file", filepath.Join(dir, "cert")).
		want(t, exit.Failure, "", "not for localhost: use a name from the certificate in --url")
}
