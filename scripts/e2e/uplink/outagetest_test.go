package uplink

import (
	"bytes"
	"context"
	"encoding/binary"
	"encoding/json"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/apache/pulsar-client-go/pulsar"

	"wayside/scripts/e2e/harness"
	"wayside/wire"
	"wayside/wire/pulsarpb"
)

// TestCloudOutageTest tests the command wayside outage-test. The cases spend their time waiting, so
// they all run at once.
func TestCloudOutageTest(t *testing.T) {
	t.Parallel()
	namespace := newOutageNamespace(t, true)
	var cases sync.WaitGroup
	for name, test := range map[string]func(*testing.T, *outageSetup){
		"PassesAndLeavesRunningBrokerAlone": outagePasses,
		"FailsIfReceiptIsInvented":          outageInventedReceipt,
		"FailsIfCloudGetsCopy":              outageCopy,
		"Exits3IfCloudIsUnreachable":        outageUnreachable,
		"Exits3IfCloudGoesAway":             outageCloudGoesAway,
		"WarnsAndCleansUpOnInterrupt":       outageInterrupt,
		"ChildCleansUpIfParentIsKilled":     outageParentKilled,
		"PassesOnRestartedDevice":           outageDevice,
		"IsInconclusiveWithWrongRoute":      outageWrongRoute,
	} {
		cases.Go(func() { t.Run(name, func(t *testing.T) { test(t, newOutageSetup(t, namespace)) }) })
	}

	cases.Wait()
}

func outagePasses(t *testing.T, s *outageSetup) {
	device := s.startDevice(s.namespace + "/real")
	duration := "3s"
	if harness.Full() {
		duration = "2m"
	}

	s.env = []string{
		"WAYSIDE_STORAGE_PATH=" + device.Config.Dir,
		"WAYSIDE_LISTEN_PULSAR=" + device.Config.Addr,
		"WAYSIDE_EDGE_ID=pump",
	}
	r := s.start("--data", device.Config.Dir, "--duration", duration).report(0)
	if r.Verdict != "passed" || r.Confirmed < 100 || r.Kills == 0 || r.Cuts == 0 || len(r.Warnings) > 0 {
		t.Errorf("report = %+v, want a pass with messages, kills and cuts, and no warning", r)
	}

	s.wantNothingLeft()
	topics := device.Request(t, http.MethodGet, "/admin/v2/persistent/public/default", "")
	if strings.TrimSpace(topics) != "[]" {
		t.Errorf("the running broker has the topics %s", topics)
	}

	harness.Must(t, device.Shutdown(os.Interrupt))
}

func outageInventedReceipt(t *testing.T, s *outageSetup) {
	proxy := startReceiptProxy(t, s.cloud.Addr(), true)
	r := s.start("--cloud-url", proxy.url()).report(1)
	if r.Verdict != "failed" || r.Lost == 0 || r.Lost > int(proxy.invented.Load()) {
		t.Errorf("report = %+v, want a loss of up to %d messages", r, proxy.invented.Load())
	}
}

func outageCopy(t *testing.T, s *outageSetup) {
	c, err := newClient(s.cloud.URL, harness.Timeout)
	harness.Must(t, err)
	defer c.Close()

	consumer, err := c.Subscribe(pulsar.ConsumerOptions{Topic: s.topic, SubscriptionName: "copier"})
	harness.Must(t, err)
	producer, err := c.CreateProducer(pulsar.ProducerOptions{Topic: s.topic})
	harness.Must(t, err)
	run := s.start("--duration", "5s")
	ctx, cancel := context.WithTimeout(t.Context(), harness.Timeout)
	defer cancel()

	for {
		m, err := consumer.Receive(ctx)
		harness.Must(t, err)
		if m.Properties()["wayside"] != "" {
			_, err = producer.Send(ctx, &pulsar.ProducerMessage{
				Key:        m.Key(),
				Payload:    m.Payload(),
				Properties: m.Properties(),
			})
			harness.Must(t, err)

			break
		}
	}

	if r := run.report(1); r.Verdict != "failed" || r.Duplicated != 1 || r.Lost+r.OutOfOrder != 0 {
		t.Errorf("report = %+v, want exactly one duplicate", r)
	}
}

func outageUnreachable(t *testing.T, s *outageSetup) {
	s.start("--cloud-url", "pulsar://"+harness.FreeAddr()).wait().Want(t, 3, "", "cannot read the cloud topic")
}

// Messages that cannot be read must not be reported as lost.
func outageCloudGoesAway(t *testing.T, s *outageSetup) {
	if !harness.Full() {
		t.Skip(
			"too slow for the short run: it waits for the Pulsar client's timeouts; scripts/e2e/uplink/run full runs it")
	}

	proxy := startReceiptProxy(t, s.cloud.Addr(), false)
	run := s.start("--cloud-url", proxy.url(), "--wait", "15s")
	run.awaitLine("publishing for")
	proxy.stop()
	run.wait().Want(t, 3, "", "cannot read the cloud topic")
}

func outageInterrupt(t *testing.T, s *outageSetup) {
	s.topic = newOutageNamespace(t, false) + "/test"
	run := s.start("--duration", "5m")
	run.awaitLine("publishing for")
	harness.Must(t, run.cmd.Process.Signal(os.Interrupt))
	r := run.report(1)
	if r.Verdict != "inconclusive" || harness.FindLine(strings.Join(r.Warnings, "\n"), "does not deduplicate") == "" {
		t.Errorf("report = %+v, want no verdict and a warning about deduplication", r)
	}

	s.wantNothingLeft()
}

func outageParentKilled(t *testing.T, s *outageSetup) {
	run := s.start("--duration", "5m")
	run.awaitLine("started a test broker")
	harness.Eventually(t, "the child to open its store", func() bool {
		stores, _ := filepath.Glob(s.dir + "/wayside-outage-test-*/data/*")
		return len(stores) > 0
	})
	harness.Eventually(t, "a child", s.childRuns) // the test kills and restarts it at random times
	harness.Must(t, run.cmd.Process.Kill())
	harness.Eventually(t, "the child to remove its directory and exit", func() bool {
		return !s.childRuns() && len(s.testDirs()) == 0
	})
}

func outageDevice(t *testing.T, s *outageSetup) {
	s.cloud.Request(t, http.MethodPut, "/admin/v2/persistent/"+s.topic+"/partitions", "3")
	device := s.startDevice(s.topic)
	run := s.start("--url", device.URL, "--topic", "in", "--duration", "5s")
	run.awaitLine("publishing for")
	device.Kill()
	restarted, err := harness.Start(device.Config)
	harness.Must(t, err)
	defer restarted.Kill()

	if r := run.report(0); r.Verdict != "passed" || r.Reconnects == 0 || r.Confirmed < 100 {
		t.Errorf("report = %+v, want a pass with a reconnect", r)
	}
}

func outageWrongRoute(t *testing.T, s *outageSetup) {
	device := s.startDevice(s.namespace + "/other")
	if r := s.start("--url", device.URL, "--topic", "in", "--wait", "1s").report(1); r.Verdict != "inconclusive" {
		t.Errorf("report = %+v, want no verdict", r)
	}
}

// outageSetup is a cloud topic, and a directory with a configuration file.
type outageSetup struct {
	t                *testing.T
	cloud            *harness.Pulsar
	namespace, topic string
	dir              string
	env              []string
}

func newOutageNamespace(t *testing.T, deduplication bool) string {
	name := fmt.Sprint("public/outage-", time.Now().UnixNano())
	harness.FindPulsar(t).Request(t, http.MethodPut, "/admin/v2/namespaces/"+name,
		fmt.Sprintf(`{"deduplicationEnabled":%t}`, deduplication))
	return name
}

func newOutageSetup(t *testing.T, namespace string) *outageSetup {
	s := &outageSetup{
		t:         t,
		cloud:     harness.FindPulsar(t),
		dir:       t.TempDir(),
		namespace: namespace,
		topic:     namespace + "/" + filepath.Base(t.Name()),
	}
	harness.Must(t, os.WriteFile(s.dir+"/wayside.yaml", fmt.Appendf(nil,
		"storage: {path: %s/data}\nuplink: {url: %q, routes: [{from: '*', to: %s/real}]}\n",
		s.dir, s.cloud.URL, s.namespace), 0o600))

	return s
}

// startDevice starts a broker that forwards the topic "in" to cloudTopic.
func (s *outageSetup) startDevice(cloudTopic string) *harness.Process {
	p, err := harness.Start(harness.Config{Command: []string{harness.Env(s.t, "WAYSIDE_BINARY")}, Dir: s.dir + "/data",
		Args: harness.Set("uplink.url="+s.cloud.URL, "uplink.routes=[{from: in, to: "+cloudTopic+"}]")})
	harness.Must(s.t, err)
	s.t.Cleanup(p.Kill)

	return p
}

func (s *outageSetup) testDirs() []string {
	dirs, _ := filepath.Glob(s.dir + "/wayside-outage-test-*")
	return dirs
}

// childRuns reports whether a process has its log in a test directory.
func (s *outageSetup) childRuns() bool {
	links, _ := filepath.Glob("/proc/[0-9]*/fd/2")

	return slices.ContainsFunc(links, func(link string) bool {
		target, _ := os.Readlink(link)
		return strings.HasPrefix(target, s.dir+"/wayside-outage-test-")
	})
}

func (s *outageSetup) wantNothingLeft() {
	s.t.Helper()
	subscriptions := s.cloud.Request(s.t, http.MethodGet, "/admin/v2/persistent/"+s.topic+"/subscriptions", "")
	if s.childRuns() || len(s.testDirs()) > 0 || strings.Contains(subscriptions, "outage-test") {
		s.t.Errorf("left behind: child %t, directories %q, subscriptions %s",
			s.childRuns(), s.testDirs(), subscriptions)
	}
}

// outageRun is a running wayside outage-test.
type outageRun struct {
	t              *testing.T
	cmd            *exec.Cmd
	stdout, stderr string // file names
}

// start starts a test of three seconds. args override the defaults.
func (s *outageSetup) start(args ...string) *outageRun {
	ctx, cancel := context.WithTimeout(s.t.Context(), 5*time.Minute)
	r := &outageRun{t: s.t, stdout: s.dir + "/stdout", stderr: s.dir + "/stderr"}
	r.cmd = exec.CommandContext(ctx, harness.Env(s.t, "WAYSIDE_BINARY"),
		append([]string{
			"outage-test", "-c", s.dir + "/wayside.yaml", "--cloud-topic", s.topic, "--duration", "3s", "--json",
		}, args...)...)
	r.cmd.Env = append([]string{}, s.env...)
	r.cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	for name, stream := range map[string]*io.Writer{r.stdout: &r.cmd.Stdout, r.stderr: &r.cmd.Stderr} {
		f, err := os.Create(name)
		harness.Must(s.t, err)
		defer f.Close()

		*stream = f
	}

	harness.Must(s.t, r.cmd.Start())
	s.t.Cleanup(func() {
		cancel()
		if result := r.wait(); s.t.Failed() {
			s.t.Log(result.Stderr)
		}
	})

	return r
}

func (r *outageRun) awaitLine(text string) {
	r.t.Helper()
	harness.Eventually(r.t, text, func() bool {
		progress, _ := os.ReadFile(r.stderr)
		return strings.Contains(string(progress), text)
	})
}

func (r *outageRun) wait() harness.Result {
	r.cmd.Wait()
	stdout, _ := os.ReadFile(r.stdout)
	stderr, _ := os.ReadFile(r.stderr)
	return harness.Result{Code: r.cmd.ProcessState.ExitCode(), Stdout: string(stdout), Stderr: string(stderr)}
}

type outageReport struct {
	Verdict, Reason                         string
	Confirmed, Lost, Duplicated, OutOfOrder int
	Kills, Cuts, Reconnects                 int
	Warnings                                []string
}

// report waits for the command, checks its exit code and returns its report.
func (r *outageRun) report(code int) (report outageReport) {
	r.t.Helper()
	result := r.wait()
	result.Want(r.t, code, `"verdict"`, "This test publishes")
	harness.Must(r.t, json.Unmarshal([]byte(result.Stdout), &report))

	return report
}

// receiptProxy stands in front of a Pulsar with one broker and keeps its clients from bypassing it.
// If invent is set, it drops every send that contains message 1 and confirms it in the broker's place.
type receiptProxy struct {
	listener net.Listener
	stop     func() // closes the listener and all connections
	invent   bool
	invented atomic.Int64                           // messages
	last     atomic.Pointer[pulsarpb.MessageIdData] // of the latest receipt for a stored send
}

func startReceiptProxy(t *testing.T, target string, invent bool) *receiptProxy {
	l, err := net.Listen("tcp", harness.FreeAddr())
	harness.Must(t, err)
	ctx, cancel := context.WithCancel(t.Context())
	context.AfterFunc(ctx, func() { l.Close() })
	p := &receiptProxy{listener: l, stop: cancel, invent: invent}
	var running sync.WaitGroup
	t.Cleanup(running.Wait)
	running.Go(func() {
		for client, err := l.Accept(); err == nil; client, err = l.Accept() {
			running.Go(func() { p.serve(ctx, client, target) })
		}
	})

	return p
}

func (p *receiptProxy) url() string { return "pulsar://" + p.listener.Addr().String() }

func (p *receiptProxy) serve(ctx context.Context, client net.Conn, target string) {
	defer client.Close()

	server, err := net.Dial("tcp", target)
	if err != nil {
		return
	}

	ctx, cancel := context.WithCancel(ctx)
	context.AfterFunc(ctx, func() { client.Close(); server.Close() })
	var due atomic.Int64 // sends whose receipt has not been relayed
	relay := func(from, to net.Conn) {
		defer cancel()

		for {
			frame, cmd := readCommand(from)
			if cmd == nil {
				return
			}

			out := to
			switch cmd.GetType() {
			case pulsarpb.BaseCommand_LOOKUP_RESPONSE:
				cmd.LookupTopicResponse.BrokerServiceUrl = new(p.url())
				frame, _ = wire.AppendCommand(nil, cmd)
			case pulsarpb.BaseCommand_SEND_RECEIPT:
				if id := cmd.SendReceipt.MessageId; int64(id.GetLedgerId()) >= 0 {
					p.last.Store(id)
				}
			case pulsarpb.BaseCommand_SEND:
				if s := cmd.Send; p.invent && bytes.Contains(frame, []byte(" 1.........")) {
					for due.Load() > 0 && ctx.Err() == nil { // receipts must keep their order
						time.Sleep(time.Millisecond)
					}

					last := p.last.Load()
					frame = wire.AppendSendReceipt(nil, s.GetProducerId(), int64(s.GetSequenceId()), 0,
						int64(last.GetLedgerId()), int64(last.GetEntryId())+1)
					out = from
					p.invented.Add(int64(s.GetNumMessages()))
				} else {
					due.Add(1)
				}
			}

			out.Write(frame)
			if cmd.GetType() == pulsarpb.BaseCommand_SEND_RECEIPT {
				due.Add(-1)
			}
		}
	}
	var down sync.WaitGroup
	down.Go(func() { relay(server, client) })
	relay(client, server)
	down.Wait()
}

// readCommand returns the next frame and its command, or nil after an error.
func readCommand(r io.Reader) ([]byte, *pulsarpb.BaseCommand) {
	frame := make([]byte, 4)
	if _, err := io.ReadFull(r, frame); err != nil {
		return nil, nil
	}

	frame = append(frame, make([]byte, binary.BigEndian.Uint32(frame))...)
	if _, err := io.ReadFull(r, frame[4:]); err != nil {
		return nil, nil
	}

	f, err := wire.SplitFrame(frame)
	if err != nil {
		return nil, nil
	}

	cmd, _ := wire.Decode(f.CommandBytes)

	return frame, cmd
}
