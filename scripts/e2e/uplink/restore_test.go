package uplink

import (
	"crypto/rand"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/apache/pulsar-client-go/pulsar"
	paho "github.com/eclipse/paho.mqtt.golang"

	"wayside/edge/edgetest"
	"wayside/scripts/e2e/harness"
	"wayside/uplink/api"
)

// backedUpGateway has all its files in temporary directories. No test may name a file of the real system.
type backedUpGateway struct {
	*harness.Broker
	t                                *testing.T
	dir, config, data, archive, mqtt string
}

func newBackedUpGateway(t *testing.T, dir, settings string) *backedUpGateway {
	g := newStoppedGateway(t, dir, settings)
	g.start()

	return g
}

func newStoppedGateway(t *testing.T, dir, settings string) *backedUpGateway {
	g := &backedUpGateway{
		t: t, dir: dir, config: filepath.Join(dir, "wayside.yaml"), data: filepath.Join(dir, "data"),
		archive: filepath.Join(t.TempDir(), "backup.tar"), mqtt: harness.FreeAddr(),
	}
	putFile(t, g.config, fmt.Sprintf("edge: {id: pump-7}\nstorage: {path: %s}\nlisten: {mqtt: %q}\n%s\n",
		g.data, g.mqtt, settings))

	return g
}

func (g *backedUpGateway) start() {
	g.Broker = harness.StartBroker(g.t, g.data, "-c", g.config)
}

func (g *backedUpGateway) backUp() {
	harness.Run(g.t, "backup", g.archive, "-c", g.config).Want(g.t, harness.ExitOK, "Wrote", "")
}

func (g *backedUpGateway) restore(flags ...string) harness.Result {
	return harness.Run(g.t, append([]string{"restore", g.archive, "--dir", g.dir}, flags...)...)
}

func (g *backedUpGateway) await(token paho.Token) {
	g.t.Helper()
	if !token.WaitTimeout(harness.Timeout) {
		g.t.Fatal("the broker does not answer")
	}

	harness.Must(g.t, token.Error())
}

// connect returns an MQTT client with a persistent session, and a function that returns its payloads up to last.
func (g *backedUpGateway) connect(id string) (c paho.Client, receive func(last string) []string) {
	received := make(chan string, 10_000)
	o := paho.NewClientOptions().AddBroker("tcp://" +
		g.mqtt).SetClientID(id).SetCleanSession(false).SetAutoReconnect(false)
	c = paho.NewClient(o.SetDefaultPublishHandler(func(_ paho.Client, m paho.Message) {
		received <- string(m.Payload())
	}))
	g.await(c.Connect())
	g.t.Cleanup(func() { c.Disconnect(0) })

	return c, func(last string) (payloads []string) {
		for !slices.Contains(payloads, last) {
			select {
			case p := <-received:
				payloads = append(payloads, p)
			case <-time.After(harness.Timeout):
				g.t.Fatalf("%s has received %q, but not %q", id, payloads, last)
			}
		}

		return payloads
	}
}

func (g *backedUpGateway) awaitStored(n int) {
	harness.Eventually(g.t, "the downlink to store the commands", func() bool {
		d := g.UplinkStatus().Downlinks
		return len(d) == 1 && d[0].State == api.Connected && d[0].Received >= int64(n)
	})
}

// addAbsentRelay leaves a persistent session for the commands.
func (g *backedUpGateway) addAbsentRelay() {
	relay, _ := g.connect("relay")
	g.await(relay.Subscribe("cmnd/#", 1, nil))
	relay.Disconnect(1000)
}

func (g *backedUpGateway) publish(topic string, payloads ...string) {
	c := paho.NewClient(paho.NewClientOptions().AddBroker("tcp://" + g.mqtt))
	g.await(c.Connect())
	defer c.Disconnect(1000)

	var tokens []paho.Token
	for _, payload := range payloads {
		tokens = append(tokens, c.Publish(topic, 1, false, payload))
	}

	for _, token := range tokens {
		g.await(token)
	}
}

func putFile(t *testing.T, path, content string) {
	harness.Must(t, os.MkdirAll(filepath.Dir(path), 0o755))
	harness.Must(t, os.WriteFile(path, []byte(content), 0o640))
}

// treeOf returns the content of everything below dir, by path.
func treeOf(dir string) map[string]string {
	tree := map[string]string{}
	filepath.WalkDir(dir, func(path string, _ fs.DirEntry, _ error) error {
		content, _ := os.ReadFile(path) // a directory has none
		tree[path] = string(content)
		return nil
	})

	return tree
}

// advisedArgs returns the arguments of the command that ends a line of output.
func advisedArgs(t *testing.T, output, program string) []string {
	t.Helper()
	match := regexp.MustCompile(`(?:run| ) ` + program + ` (.*)`).FindStringSubmatch(output)
	if match == nil {
		t.Fatalf("no command of %s in %q", program, output)
	}

	return strings.Fields(match[1])
}

func TestCloudRestoreCountsUnsentMessagesAndCanKeepThem(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	password := filepath.Join(dir, "password")
	putFile(t, password, "pump:archived")
	g := newBackedUpGateway(t, dir, fmt.Sprintf(`uplink:
  proxy: {url: "http://127.0.0.1:1", credentials_file: %s}
  url: pulsar://127.0.0.1:1
  routes: [{mqtt: "tele/#", to: public/default/readings}, {from: public/default/meter}]`, password))
	g.backUp()

	harness.Publish(t, harness.NewProducer(t, g.Client(), pulsar.ProducerOptions{Topic: "meter"}),
		slices.Repeat([]string{"1"}, 77)...)
	g.publish("local/switch", "on", "off")
	g.publish("tele/boiler", slices.Repeat([]string{"60"}, 700)...)
	g.Kill() // the last readings are not in the route's queue yet
	putFile(t, password, "pump:edited")

	refusal := g.restore()
	refusal.Want(t, harness.ExitFailed, "", "has 777 unsent messages")
	g.start()
	harness.Run(t, advisedArgs(t, refusal.Stderr, "wayside")...).Want(t, harness.ExitOK, "The data was not changed", "")
	if got := treeOf(password)[password]; got != "pump:archived" {
		t.Errorf("the password file has %q", got)
	}

	g.Stop()
	g.restore("--force").Want(t, harness.ExitOK, "had 777 unsent messages", "")
}

func TestCloudRestoreWritesOnlyIntoTheNamedDirectories(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	system := t.TempDir()
	bundle := filepath.Join(system, "certs", "bundle.crt")
	job := filepath.Join(system, "cron.d", "job")
	linked := filepath.Join(system, "linked", "password")
	certificate := harness.CertificateFile(t)
	putFile(t, bundle, treeOf(certificate)[certificate])
	putFile(t, job, "archived")
	putFile(t, linked, "pump:archived")
	harness.Must(t, os.Symlink(filepath.Dir(linked), filepath.Join(dir, "link")))

	g := newBackedUpGateway(t, dir, fmt.Sprintf(`uplink:
  url: pulsar+ssl://127.0.0.1:1
  proxy: {url: "http://127.0.0.1:1", credentials_file: %s/link/password}
  tls: {ca_file: %s}
  auth: {token_file: %[1]s/../%[3]s/cron.d/job}`, dir, bundle, filepath.Base(system)))
	g.Stop()
	g.backUp()
	putFile(t, bundle, "newer")
	putFile(t, linked, "newer")
	harness.Must(t, os.RemoveAll(filepath.Dir(job)))
	harness.Must(t, os.RemoveAll(g.data))

	before := treeOf(filepath.Dir(dir))
	missing := g.restore("--force")
	missing.Want(t, harness.ExitFailed, "", "a required file is missing: "+job)
	misplaced := g.restore("--force", "--data", filepath.Join(system, "data"))
	misplaced.Want(t, harness.ExitFailed, "", "another directory: "+g.data)
	g.restore("--force", "--dir", system).Want(t, harness.ExitFailed, "", "another directory: "+dir)
	if !maps.Equal(before, treeOf(filepath.Dir(dir))) {
		t.Fatal("a restore that must be refused has changed files")
	}

	content, err := exec.Command("tar", advisedArgs(t, missing.Stderr, "tar")...).Output()
	if err != nil || string(content) != "archived" {
		t.Fatalf("tar has printed %q: %v", content, err)
	}

	putFile(t, job, "the operator's")
	before = treeOf(system)
	harness.Run(t, advisedArgs(t, misplaced.Stderr, "wayside")...).Want(t, harness.ExitOK,
		bundle+" differs from the backup", "")
	if !maps.Equal(before, treeOf(system)) {
		t.Error("the restore has changed files outside its directories")
	}
}

// The commands run in a temporary root directory with its own users.
func TestCloudRestoreAfterTheInstallationCorrectsOwners(t *testing.T) {
	if os.Geteuid() != 0 {
		t.Skip("only root can change owners")
	}

	t.Parallel()
	root := t.TempDir()
	harness.Must(t, os.Chmod(root, 0o755))
	harness.Must(t, exec.Command("install", harness.Env(t, "WAYSIDE_BINARY"), root+"/wayside").Run())

	run := func(id uint32, args ...string) string {
		t.Helper()
		cmd := exec.CommandContext(t.Context(), "/wayside", args...)
		cmd.Dir = "/"
		cmd.Env = []string{}
		cmd.SysProcAttr = &syscall.SysProcAttr{Chroot: root, Credential: &syscall.Credential{Uid: id, Gid: id}}
		output, err := cmd.CombinedOutput()
		if err != nil {
			t.Fatalf("%q: %v: %s", args, err, output)
		}

		return string(output)
	}
	setUser := func(name string, id int) {
		putFile(t, root+"/etc/passwd", fmt.Sprintf("root:x:0:0::/:\n%s:x:%d:%[2]d::/:\n", name, id))
		putFile(t, root+"/etc/group", fmt.Sprintf("root:x:0:\n%s:x:%d:\n", name, id))
	}

	setUser("wayside", 900)
	putFile(t, root+"/etc/wayside/wayside.yaml",
		`uplink: {url: "pulsar+ssl://127.0.0.1:1", auth: {token_file: /etc/wayside/keys/token}}`)
	putFile(t, root+"/etc/wayside/keys/token", "secret")
	harness.Must(t, os.Chmod(root+"/etc/wayside/keys", 0o750))
	harness.Must(t, os.MkdirAll(root+"/var/lib", 0o755))
	harness.StartBroker(t, root+"/var/lib/wayside").Stop()
	harness.Must(t, exec.Command("chown", "-R", "0:900", root+"/etc/wayside").Run())
	harness.Must(t, exec.Command("chown", "-R", "900:900", root+"/var/lib/wayside").Run())
	run(0, "backup", "/backup.tar")

	harness.Must(t, os.RemoveAll(root+"/etc"))
	harness.Must(t, os.RemoveAll(root+"/var"))
	setUser("another", 900)
	advice := run(0, "restore", "/backup.tar")
	setUser("wayside", 901)
	run(0, "restore", "/backup.tar", "--force")

	run(901, "backup", "/var/lib/wayside/second.tar") // it reads every file
	if !strings.Contains(advice, "run wayside restore /backup.tar --force\n") {
		t.Errorf("the first restore has printed %q", advice)
	}
}

func TestCloudRestoreOnAFullDiskChangesNothing(t *testing.T) {
	t.Parallel()
	g := newBackedUpGateway(t, t.TempDir(), "")
	g.publish("tele/camera", slices.Repeat([]string{strings.Repeat("x", 256<<10)}, 8)...)
	g.Stop()
	g.backUp()

	for _, hasStore := range []bool{false, true} {
		disk := filepath.Join(harness.SmallDisk(t, 32), "data")
		harness.Must(t, os.RemoveAll(g.data))
		harness.Must(t, os.Symlink(disk, g.data))
		putFile(t, disk+"/wayside.lock", "")
		if hasStore {
			g.restore("--force").Want(t, harness.ExitOK, "Restored", "")
		}

		putFile(t, g.config, "edge: {id: edited}\n")
		edgetest.FillDisk(t, disk) // it writes next to that directory

		files := treeOf(g.dir)
		data := treeOf(disk)
		g.restore("--force").Want(t, harness.ExitFailed, "", "no space left on device; nothing was changed")
		if !maps.Equal(files, treeOf(g.dir)) || !maps.Equal(data, treeOf(disk)) {
			t.Errorf("with a store %t: the failed restore has changed files", hasStore)
		}
	}
}

func TestCloudRestoreFetchesOnlyRetainedCommandsAgain(t *testing.T) {
	t.Parallel() // the downlink waits for sensors after each start

	cloud := harness.FindPulsar(t)
	topic := "public/default/commands-" + rand.Text()
	client := harness.NewClient(t, cloud.URL)
	batched := harness.NewProducer(t, client, pulsar.ProducerOptions{Topic: topic, BatchingMaxMessages: 4})
	single := harness.NewProducer(t, client, pulsar.ProducerOptions{Topic: topic, DisableBatching: true})
	send := func(p pulsar.Producer, payload string, retain bool) {
		m := &pulsar.ProducerMessage{
			Key:        "cmnd/relay",
			Payload:    []byte(payload),
			Properties: map[string]string{"mqtt.retain": fmt.Sprint(retain)},
		}
		// the test waits for its arrival
		p.SendAsync(t.Context(), m, func(pulsar.MessageID, *pulsar.ProducerMessage, error) {})
	}

	g := newBackedUpGateway(t, t.TempDir(),
		fmt.Sprintf(`uplink: {url: %q, downlinks: [{from: %s, mqtt: "cmnd/#"}]}`, cloud.URL, topic))
	g.awaitStored(0)
	g.addAbsentRelay()
	harness.NewConsumer(t, g.Client(), "mqtt", "panel").Close()
	send(single, "on", true)
	g.awaitStored(1)
	g.backUp()

	const levels = 1000
	want := []string{"on"}
	for i := range levels {
		want = append(want, fmt.Sprint("level ", i))
		send(batched, want[i+1], true)
		send(batched, "toggle", false)
	}

	g.awaitStored(1 + 2*levels)
	send(single, "off", true)
	send(single, "toggle", false)
	g.awaitStored(3 + 2*levels)
	g.Stop()
	send(single, "new", false)

	g.restore("--force").Want(t, harness.ExitOK, `cmnd/relay: "on"`, "")

	// One kill precedes the first connection, and one follows the first commands. The delay slows those down.
	harness.StartBroker(t, g.data, "-c", g.config, "--set", "uplink.url=").Kill()
	g.Broker = harness.StartBroker(t, g.data, "-c", g.config, "--set", "storage.commit_delay=200ms")
	g.awaitStored(1)
	g.Kill()
	g.start()

	_, receive := g.connect("relay")
	if got := receive("new"); !slices.Equal(got, append(want, "off", "new")) {
		t.Errorf("the relay has received %q", got)
	}

	t.Log(harness.FindLine(g.Log(), "retained commands"))

	// A stop moves the retained command from the log to the table.
	g.Stop()
	g.backUp()
	r := g.restore("--force")
	r.Want(t, harness.ExitOK, `cmnd/relay: "off"`, "")
	r.Want(t, harness.ExitOK, "mqtt panel latest", "") // no command is discarded from the backup of a stopped broker
}

func TestCloudRestoreWarnsOfQueuedCommandsAndCanDiscardThem(t *testing.T) {
	t.Parallel()
	g := newBackedUpGateway(t, t.TempDir(), "")
	relayGets := func(want ...string) {
		t.Helper()
		_, receive := g.connect("relay")
		if got := receive(want[len(want)-1]); !slices.Equal(got, want) {
			t.Errorf("the relay has received %q, want %q", got, want)
		}

		g.Stop()
	}

	g.addAbsentRelay()
	g.publish("cmnd/relay", "open")
	g.Stop()
	g.start()
	g.publish("cmnd/relay", "close") // this one is newer than the last checkpoint
	g.backUp()
	relayGets("open", "close")

	r := g.restore("--force")
	r.Want(t, harness.ExitOK, "Commands can be repeated", "")
	g.start()
	relayGets("open", "close")

	harness.Run(t, advisedArgs(t, r.Stdout, "wayside")...).Want(t, harness.ExitOK, "The first start discards", "")
	g.start()
	g.publish("cmnd/relay", "new")
	g.Kill()
	g.start()
	relayGets("new")
}

func TestCloudRestoreUnderAnotherURLFetchesTheFirstRetainedCommand(t *testing.T) {
	t.Parallel() // the downlink waits for sensors after each start

	cloud := harness.FindPulsar(t)
	topic := "public/default/commands-" + rand.Text()
	producer := harness.NewProducer(t, harness.NewClient(t, cloud.URL), pulsar.ProducerOptions{Topic: topic})
	send := func(payload string, retain bool) {
		properties := map[string]string{"mqtt.retain": fmt.Sprint(retain)}
		_, err := producer.Send(t.Context(), &pulsar.ProducerMessage{
			Key:        "cmnd/relay",
			Payload:    []byte(payload),
			Properties: properties,
		})
		harness.Must(t, err)
	}

	g := newBackedUpGateway(t, t.TempDir(),
		fmt.Sprintf(`uplink: {url: %q, downlinks: [{from: %s, mqtt: "cmnd/#"}]}`, cloud.URL, topic))
	g.awaitStored(0)
	g.addAbsentRelay()
	g.backUp()

	send("off", true)
	send("toggle", false)
	g.awaitStored(2)
	g.Stop()
	send("new", false)

	g.restore("--force").Want(t, harness.ExitOK, harness.Any, "")
	g.Broker = harness.StartBroker(t, g.data, "-c", g.config, "--set", "uplink.url="+cloud.URL+"/")
	_, receive := g.connect("relay")
	if got := receive("new"); !slices.Equal(got, []string{"off", "new"}) {
		t.Errorf("the relay has received %q", got)
	}
}
