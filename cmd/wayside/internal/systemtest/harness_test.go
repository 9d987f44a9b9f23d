package systemtest

import (
	"bufio"
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/apache/pulsar-client-go/pulsar"
	pulsarlog "github.com/apache/pulsar-client-go/pulsar/log"
	"github.com/prometheus/client_golang/prometheus"
	"go.uber.org/goleak"

	"wayside/cmd/wayside/internal/cli"
	"wayside/cmd/wayside/internal/cmdtest"
	"wayside/cmd/wayside/internal/command"
	"wayside/cmd/wayside/internal/exit"
	"wayside/wire/wiretest"
)

// TestMain checks for goroutine leaks, except for two in the client library: a closed producer's
// timeout goroutine lingers for the send timeout, and a consumer that is closed right after
// connecting blocks forever.
//
// The tests mostly wait for timers and the disk, so more of them run at a time than there are cores. A test
// that starts a process is not parallel, because the child briefly inherits the locks and ports of the others.
func TestMain(m *testing.M) {
	_ = flag.Set("test.parallel", "4") // The command line is parsed later, and overrides this.
	const client = "github.com/apache/pulsar-client-go/pulsar."
	goleak.VerifyTestMain(m, goleak.IgnoreAnyFunction(client+"(*partitionProducer).failTimeoutMessages"),
		goleak.IgnoreTopFunction(client+"(*partitionConsumer).grabConn.func1"))
}

func skipIfShort(t *testing.T) {
	t.Helper()
	if testing.Short() {
		t.Skip("takes several seconds")
	}
}

// httpClient keeps no connections, so tests do not affect each other through it.
var httpClient = &http.Client{Transport: &http.Transport{DisableKeepAlives: true}}

// anything matches any output in result.want.
const anything = "*"

// result is the exit code and output of a command.
type result struct {
	code           int
	stdout, stderr string
}

// run runs a command to completion.
func run(t *testing.T, stdin string, args ...string) result {
	t.Helper()
	return runWithEnv(t, cmdtest.Env(), stdin, args...)
}

func runWithEnv(t *testing.T, env func(string) (string, bool), stdin string, args ...string) result {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), cmdtest.Timeout)
	defer cancel()

	var stdout, stderr bytes.Buffer
	app := command.Env{Stdin: strings.NewReader(stdin), Stdout: &stdout, Stderr: &stderr, LookupEnv: env}
	code := cli.Run(ctx, app, args)
	if ctx.Err() != nil {
		t.Errorf("wayside %s timed out", strings.Join(args, " "))
	}

	return result{code, stdout.String(), stderr.String()}
}

// want checks the exit code and that each stream contains the given text. An empty text requires
// empty output.
func (r result) want(t *testing.T, code int, stdout, stderr string) {
	t.Helper()
	if r.code != code {
		t.Errorf("exit %d, want %d", r.code, code)
	}

	for _, c := range []struct{ name, got, want string }{{"stdout", r.stdout, stdout}, {"stderr", r.stderr, stderr}} {
		if c.want == anything {
			continue
		}

		if (c.want == "" && c.got != "") || !strings.Contains(c.got, c.want) {
			t.Errorf("%s is %q, want %q", c.name, c.got, c.want)
		}
	}
}

// process is a command that runs in the background. Its standard error consists of JSON log lines
// followed by error messages.
type process struct {
	t       *testing.T
	signals chan os.Signal
	cancel  context.CancelFunc
	ended   chan struct{}
	code    int

	mu      sync.Mutex
	changed *sync.Cond
	lines   []string
	closed  bool
	stdout  bytes.Buffer
}

// start runs a command in the background until the test ends.
func start(t *testing.T, env func(string) (string, bool), args ...string) *process {
	t.Helper()
	return startFunc(t, env, func(ctx context.Context, app command.Env) int { return cli.Run(ctx, app, args) })
}

// startFunc is like start but runs a function.
func startFunc(t *testing.T, env func(string) (string, bool), run func(context.Context, command.Env) int) *process {
	t.Helper()
	ctx, cancel := context.WithCancel(context.Background())
	p := &process{t: t, signals: make(chan os.Signal, 2), cancel: cancel, ended: make(chan struct{})}
	p.changed = sync.NewCond(&p.mu)
	r, w := io.Pipe()
	var reading sync.WaitGroup
	reading.Go(func() { p.collect(r) })
	app := command.Env{
		Stdin:     strings.NewReader(""),
		Stdout:    lockedWriter{p},
		Stderr:    w,
		LookupEnv: env,
		Signals:   p.signals,
	}
	go func() {
		defer close(p.ended)

		p.code = run(ctx, app)
		_ = w.Close()
		reading.Wait()
	}()
	t.Cleanup(func() {
		cancel()
		p.wait()
	})

	return p
}

type lockedWriter struct{ proc *process }

func (w lockedWriter) Write(p []byte) (int, error) {
	w.proc.mu.Lock()
	defer w.proc.mu.Unlock()

	w.proc.changed.Broadcast()

	return w.proc.stdout.Write(p)
}

func (p *process) collect(r io.Reader) {
	scanner := bufio.NewScanner(r)
	for scanner.Scan() {
		p.mu.Lock()
		p.lines = append(p.lines, scanner.Text())
		p.changed.Broadcast()
		p.mu.Unlock()
	}

	p.mu.Lock()
	p.closed = true
	p.changed.Broadcast()
	p.mu.Unlock()
}

// waitFor blocks until condition, which is called with p.mu held, is true.
func (p *process) waitFor(what string, condition func() bool) {
	p.t.Helper()
	timer := time.AfterFunc(cmdtest.Timeout, func() {
		p.mu.Lock()
		p.closed = true
		p.changed.Broadcast()
		p.mu.Unlock()
	})
	defer timer.Stop()

	p.mu.Lock()
	defer p.mu.Unlock()

	for !condition() {
		if p.closed {
			p.t.Fatalf("gave up waiting for %s; standard error:\n%s\nstandard output:\n%s",
				what, strings.Join(p.lines, "\n"), p.stdout.String())
		}

		p.changed.Wait()
	}
}

// waitLog waits for a log line with that message and returns it.
func (p *process) waitLog(message string, pairs ...string) map[string]any {
	p.t.Helper()
	var found map[string]any
	p.waitFor(message, func() bool {
		for _, line := range p.lines {
			var l map[string]any
			if json.Unmarshal([]byte(line), &l) != nil || l["msg"] != message {
				continue
			}

			if len(pairs) == 0 || l[pairs[0]] == pairs[1] {
				found = l
			}
		}

		return found != nil
	})

	return found
}

func (p *process) wait() int {
	p.t.Helper()

	select {
	case <-p.ended:
	case <-time.After(cmdtest.Timeout):
		p.t.Error("the command did not exit")
	}

	return p.code
}

func (p *process) stderr() string {
	p.mu.Lock()
	defer p.mu.Unlock()

	return strings.Join(p.lines, "\n")
}

// testBroker is a wayside serve in the background.
type testBroker struct {
	*process
	url   string // Pulsar service URL
	admin string // admin URL
}

// serve starts a broker on the loopback interface and waits until it is ready. Its Pulsar and admin ports stay
// reserved until the test ends, so they refuse connections after a stop, and another broker can listen on them.
//
// Under -short it raises limits.memory. A daemon applies that limit to its whole process, which here holds several
// brokers and their clients. At the default, they can leave the garbage collector too little room.
func serve(t *testing.T, dir string, args ...string) *testBroker {
	t.Helper()

	if testing.Short() {
		args = append(setFlags("limits.memory=256MiB"), args...)
	}

	return serveAsConfigured(t, dir, args...)
}

// serveAsConfigured is like serve, but never raises limits.memory. It is for the configuration of wayside init, and
// for tests that depend on the limit.
func serveAsConfigured(t *testing.T, dir string, args ...string) *testBroker {
	t.Helper()
	args = append([]string{"--listen", unusedAddress(t), "--admin", unusedAddress(t)}, args...)

	return start(t, cmdtest.Env(), serveArgs(dir, args...)...).ready()
}

// serveArgs returns the arguments for a broker on any free ports. Later flags override earlier ones.
func serveArgs(dir string, args ...string) []string {
	return append([]string{
		"serve", "--data", dir, "--listen", "127.0.0.1:0", "--admin", "127.0.0.1:0", "--set", "log.format=json",
	}, args...)
}

// ready waits until the broker is serving.
func (p *process) ready() *testBroker {
	p.t.Helper()
	p.waitLog("ready")
	return &testBroker{p, "pulsar://" + p.address("pulsar"), "http://" + p.address("admin")}
}

// address returns the address of the named listener from the log.
func (p *process) address(listener string) string {
	p.t.Helper()
	return p.waitLog("listening", "for", listener)["address"].(string)
}

// stop sends SIGTERM and checks for a clean exit.
func (b *testBroker) stop() {
	b.t.Helper()
	b.signals <- syscall.SIGTERM
	if code := b.wait(); code != exit.OK {
		b.t.Errorf("exit %d after SIGTERM:\n%s", code, b.stderr())
	}
}

// client connects the official client.
func (b *testBroker) client() pulsar.Client {
	b.t.Helper()
	return newClient(b.t, b.url)
}

func newClient(t *testing.T, url string) pulsar.Client {
	t.Helper()
	c, err := pulsar.NewClient(pulsar.ClientOptions{
		URL:               url,
		OperationTimeout:  cmdtest.Timeout,
		Logger:            pulsarlog.DefaultNopLogger(),
		MetricsRegisterer: prometheus.NewRegistry(),
	})
	if err != nil {
		t.Fatal(err)
	}

	t.Cleanup(c.Close)

	return c
}

func newProducer(t *testing.T, c pulsar.Client, o pulsar.ProducerOptions) pulsar.Producer {
	t.Helper()
	p, err := c.CreateProducer(o)
	if err != nil {
		t.Fatal(err)
	}

	return p
}

// newConsumer creates a Shared consumer that starts at the earliest message.
func newConsumer(t *testing.T, c pulsar.Client, topic, name string) pulsar.Consumer {
	t.Helper()
	s, err := c.Subscribe(pulsar.ConsumerOptions{
		Topic: topic, SubscriptionName: name, Type: pulsar.Shared, AckWithResponse: true,
		SubscriptionInitialPosition: pulsar.SubscriptionPositionEarliest,
	})
	if err != nil {
		t.Fatal(err)
	}

	return s
}

// publish sends messages and waits for all receipts.
func publish(t *testing.T, p pulsar.Producer, bodies ...string) (ids []pulsar.MessageID) {
	t.Helper()
	ids = make([]pulsar.MessageID, len(bodies))
	done := make(chan error, len(bodies))
	for i, body := range bodies {
		p.SendAsync(t.Context(), &pulsar.ProducerMessage{Payload: []byte(body)},
			func(id pulsar.MessageID, _ *pulsar.ProducerMessage, err error) {
				ids[i] = id
				done <- err
			})
	}

	for range bodies {
		select {
		case err := <-done:
			if err != nil {
				t.Fatal(err)
			}
		case <-time.After(cmdtest.Timeout):
			t.Fatal("no receipt")
		}
	}

	return ids
}

// receive receives and acknowledges n messages.
func receive(t *testing.T, consumer pulsar.Consumer, n int) (bodies []string) {
	t.Helper()

	for range n {
		select {
		case m := <-consumer.Chan():
			if err := consumer.Ack(m.Message); err != nil {
				t.Fatal(err)
			}

			bodies = append(bodies, string(m.Payload()))
		case <-time.After(cmdtest.Timeout):
			t.Fatalf("received %d messages, want %d", len(bodies), n)
		}
	}

	return bodies
}

// bodies returns n distinct payloads.
func bodies(prefix string, n int) (list []string) {
	for i := range n {
		list = append(list, fmt.Sprintf("%s-%04d.", prefix, i))
	}

	return list
}

// get sends a GET request to the admin listener.
func (b *testBroker) get(path string) (status int, body string) {
	b.t.Helper()
	response, err := httpClient.Get(b.admin + path)
	if err != nil {
		b.t.Fatal(err)
	}
	defer response.Body.Close()

	raw, err := io.ReadAll(response.Body)
	if err != nil {
		b.t.Fatal(err)
	}

	return response.StatusCode, string(raw)
}

// getJSON decodes the response to a GET request.
func (b *testBroker) getJSON(path string, to any) {
	b.t.Helper()
	status, body := b.get(path)
	if err := json.Unmarshal([]byte(body), to); err != nil {
		b.t.Fatalf("%s: %d %s: %v", path, status, body, err)
	}
}

// metric returns the value of the first series of a metric.
func (b *testBroker) metric(name string) string {
	b.t.Helper()
	_, text := b.get("/metrics")
	for line := range strings.Lines(text) {
		if found, value, _ := strings.Cut(line, " "); found == name || strings.HasPrefix(found, name+"{") {
			return strings.TrimSpace(value)
		}
	}

	b.t.Fatalf("no metric %s", name)

	return ""
}

// errorLines returns the log lines at level ERROR.
func (b *testBroker) errorLines() (lines []string) {
	for line := range strings.Lines(b.stderr()) {
		if strings.Contains(line, `"level":"ERROR"`) {
			lines = append(lines, line)
		}
	}

	return lines
}

// crashImage copies a running broker's directory, to simulate kill -9.
func crashImage(t *testing.T, dir string) string {
	t.Helper()
	to := t.TempDir()
	names, err := os.ReadDir(dir)
	if err != nil {
		t.Fatal(err)
	}

	for _, e := range names {
		if !e.Type().IsRegular() {
			continue // the socket
		}

		b, err := os.ReadFile(filepath.Join(dir, e.Name()))
		if os.IsNotExist(err) {
			continue // a new segment was renamed meanwhile
		}

		if err == nil {
			err = writeSparse(filepath.Join(to, e.Name()), b)
		}

		if err != nil {
			t.Fatal(err)
		}
	}

	return to
}

// writeSparse writes a file without its blocks of zeros. The store's files are mostly reserved space.
func writeSparse(path string, content []byte) error {
	f, err := os.OpenFile(path, os.O_WRONLY|os.O_CREATE|os.O_TRUNC, 0o600)
	if err != nil {
		return err
	}

	zeros := make([]byte, 64<<10)
	for at := 0; at < len(content) && err == nil; at += len(zeros) {
		if block := content[at:min(at+len(zeros), len(content))]; !bytes.Equal(block, zeros) {
			_, err = f.WriteAt(block, int64(at))
		}
	}

	return errors.Join(err, f.Truncate(int64(len(content))), f.Close())
}

// editFiles applies change to the files that match a glob and returns how many were modified.
func editFiles(t *testing.T, dir, match string, change func(b []byte) []byte) (changed int) {
	t.Helper()
	paths, err := filepath.Glob(filepath.Join(dir, match))
	if err != nil || len(paths) == 0 {
		t.Fatalf("no %s in %s: %v", match, dir, err)
	}

	for _, path := range paths {
		was, err := os.ReadFile(path)
		if err != nil {
			t.Fatal(err)
		}

		is := change(bytes.Clone(was))
		if bytes.Equal(was, is) {
			continue
		}

		changed++
		if err := writeSparse(path, is); err != nil {
			t.Fatal(err)
		}
	}

	return changed
}

func producerOptions(topic string) pulsar.ProducerOptions {
	return pulsar.ProducerOptions{Topic: topic, SendTimeout: cmdtest.Timeout, DisableBlockIfQueueFull: false}
}

// idLess reports whether a precedes b.
func idLess(a, b pulsar.MessageID) bool {
	if a.LedgerID() != b.LedgerID() {
		return a.LedgerID() < b.LedgerID()
	}

	return a.EntryID() < b.EntryID()
}

// setFlags returns a --set flag for each KEY=VALUE.
func setFlags(pairs ...string) (args []string) {
	for _, pair := range pairs {
		args = append(args, "--set", pair)
	}

	return args
}

// wantResponse sends "METHOD PATH BODY" and checks the status and a substring of the response.
func (b *testBroker) wantResponse(request string, status int, part string) {
	b.t.Helper()
	if got, text := (&authBroker{testBroker: b}).request("", request); got != status || !strings.Contains(text, part) {
		b.t.Errorf("%s: %d %s, want %d %s", request, got, text, status, part)
	}
}

// metricValue is metric as a number.
func (b *testBroker) metricValue(name string) float64 {
	b.t.Helper()
	n, err := strconv.ParseFloat(b.metric(name), 64)
	if err != nil {
		b.t.Fatal(err)
	}

	return n
}

const fastMaintenance = "topics.backlog_check_interval=100ms"

// smallSegments is for tests that copy or compare a data directory many times. By default, a segment has 16 MiB.
const smallSegments = "storage.segment_size=1MiB"

// unusedAddress returns a loopback address that refuses connections, unless the test starts a server on it.
func unusedAddress(t *testing.T) string {
	t.Helper()
	return wiretest.ReservedAddr(t)
}

func marshal(t *testing.T, v any) []byte {
	t.Helper()
	data, err := json.Marshal(v)
	if err != nil {
		t.Fatal(err)
	}

	return data
}

// listDir lists a directory with sizes.
func listDir(t *testing.T, dir string) string {
	t.Helper()
	entries, err := os.ReadDir(dir)
	if err != nil {
		t.Fatal(err)
	}

	var b strings.Builder
	for _, e := range entries {
		info, err := e.Info()
		if err != nil {
			t.Fatal(err)
		}

		fmt.Fprintln(&b, e.Name(), info.Size(), info.ModTime().UnixNano())
	}

	return b.String()
}

// statusSection decodes one section of status --json.
func statusSection(t *testing.T, b *testBroker, name string, to any) {
	t.Helper()
	res := run(t, "", "status", "--json", "--admin", b.admin)
	res.want(t, exit.OK, anything, "")
	var s struct{ Sections map[string]json.RawMessage }
	if err := json.Unmarshal([]byte(res.stdout), &s); err != nil {
		t.Fatal(err)
	}

	if err := json.Unmarshal(s.Sections[name], to); err != nil {
		t.Fatalf("section %s: %v", name, err)
	}
}

// createSubscription creates a topic and a subscription without consumers.
func createSubscription(t *testing.T, b *testBroker, topic, subscription string) {
	t.Helper()
	path := "/admin/v2/persistent/public/default/" + topic
	for _, p := range []string{path, path + "/subscription/" + subscription} {
		request, err := http.NewRequest(http.MethodPut, b.admin+p, nil)
		if err != nil {
			t.Fatal(err)
		}

		response, err := httpClient.Do(request)
		if err != nil {
			t.Fatal(err)
		}

		response.Body.Close()
		if response.StatusCode != http.StatusNoContent {
			t.Fatalf("%s: %s", p, response.Status)
		}
	}
}

func configFile(t *testing.T, text string) string {
	t.Helper()
	file := filepath.Join(t.TempDir(), "f.yaml")
	cmdtest.WriteFile(t, file, []byte(text))
	return file
}
