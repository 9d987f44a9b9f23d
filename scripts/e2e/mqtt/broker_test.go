package mqtt

import (
	"fmt"
	"net"
	"os"
	"os/exec"
	"os/user"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	paho3 "github.com/eclipse/paho.mqtt.golang"

	"wayside/scripts/e2e/harness"
	"wayside/wire/wiretest"
)

// The brokers under test.
const (
	wayside   = "wayside"
	mosquitto = "mosquitto"
)

// settings is the part of the configuration that both brokers have.
type settings struct {
	scheme       string // of a second listener: mqtts, ws or wss
	auth         bool   // use the password and ACL files
	certificates bool   // the second listener identifies clients by their certificates
}

// The accounts in the initial password file, and the ACL file. Both brokers read the same files.
const (
	accounts = "ops:ops-secret\npump:pump-secret\npanel:panel-secret\n"
	acl      = `# Each client may read its own end marker.
pattern read end/%c
pattern readwrite devices/%u/#
pattern write $SYS/broker/connection/%c/state

user ops
topic #
topic read $SYS/#

user panel
topic read devices/#
topic deny devices/+/secret
`
)

// broker is a Wayside or Mosquitto process that belongs to a test.
type broker struct {
	settings
	t     *testing.T
	kind  string
	dir   string
	addr  string   // of the plain listener
	addr2 string   // of the second listener
	extra []string // Wayside settings as key=value, or lines of mosquitto.conf

	wayside   *harness.Broker
	mosquitto *program
}

func startBroker(t *testing.T, kind string, s settings, extra ...string) *broker {
	t.Helper()
	b := &broker{settings: s, t: t, kind: kind, dir: t.TempDir(), addr: harness.FreeAddr(), extra: extra}
	if s.scheme != "" {
		b.addr2 = harness.FreeAddr()
		b.writeCertificate("broker")
	}

	if s.certificates {
		b.writeCertificate("pump") // self-signed, so it is also the clients' CA
	}

	if s.auth {
		b.write("passwd", accounts)
		b.editPasswords("-U") // hashes them
		b.write("acl", acl)
		b.write("token.key", tokenKey)
	}

	b.start()

	return b
}

func (b *broker) path(name string) string { return filepath.Join(b.dir, name) }

func (b *broker) write(name, content string) {
	harness.Must(b.t, os.WriteFile(b.path(name), []byte(content), 0o600))
}

func (b *broker) writeCertificate(name string) {
	_, pem, err := wiretest.SelfSignedCert(name, nil)
	harness.Must(b.t, err)
	b.write(name+".pem", string(pem))
}

// editPasswords runs mosquitto_passwd on the password file.
func (b *broker) editPasswords(option string, args ...string) {
	output, err := exec.Command("mosquitto_passwd",
		append([]string{option, b.path("passwd")}, args...)...).CombinedOutput()
	if err != nil {
		b.t.Fatalf("mosquitto_passwd: %v: %s", err, output)
	}
}

func (b *broker) start() {
	b.t.Helper()
	if b.kind == wayside {
		b.startWayside()
	} else {
		b.startMosquitto()
	}
}

func (b *broker) usesTLS() bool { return b.scheme == "mqtts" || b.scheme == "wss" }

func (b *broker) startWayside() {
	b.t.Helper()
	key := map[string]string{"mqtts": "listen.mqtt_tls=", "ws": "listen.mqtt_ws=", "wss": "listen.mqtt_wss="}[b.scheme]
	set := appendIf(nil, b.scheme != "", key+b.addr2)
	set = appendIf(set, b.scheme == "ws" || b.scheme == "wss", `listen.http_origins=["`+pageOrigin+`"]`)
	set = appendIf(set, b.usesTLS(), "tls.cert_file="+b.path("broker.pem"), "tls.key_file="+b.path("broker.pem"))
	set = appendIf(set, b.certificates, "tls.client_ca_file="+b.path("pump.pem"))
	set = appendIf(set, b.auth, "auth.enabled=true", "auth.basic.htpasswd_file="+b.path("passwd"),
		"auth.token.secret_key_file="+b.path("token.key"), "mqtt.acl_file="+b.path("acl"))
	process := harness.StartBrokerWith(b.t, harness.Config{
		Command:   []string{harness.Env(b.t, "WAYSIDE_BINARY")},
		Dir:       b.path("data"),
		Addr:      harness.FreeAddr(),
		AdminAddr: harness.FreeAddr(),
		Args:      append(harness.Set(append(set, b.extra...)...), "--mqtt", b.addr),
	})
	b.t.Cleanup(func() { logOnFailure(b.t, wayside, process.Log()) })
	b.wayside = process
}

// startMosquitto starts Mosquitto with persistence, as Debian configures it, and otherwise with its
// defaults.
func (b *broker) startMosquitto() {
	b.t.Helper()
	me, err := user.Current()
	harness.Must(b.t, err)
	listener := func(addr string) string {
		host, port, _ := net.SplitHostPort(addr)
		return fmt.Sprintf("listener %s %s\nsocket_domain ipv4", port, host)
	}
	conf := []string{
		"user " + me.Username, "persistence true", "persistence_location " + b.dir + "/", "set_tcp_nodelay true",
		fmt.Sprint("allow_anonymous ", !b.auth), listener(b.addr),
	}
	conf = appendIf(conf, b.auth, "password_file "+b.path("passwd"), "acl_file "+b.path("acl"))
	conf = appendIf(conf, b.scheme != "", listener(b.addr2))
	conf = appendIf(conf, b.scheme == "ws" || b.scheme == "wss", "protocol websockets")
	conf = appendIf(conf, b.usesTLS(), "certfile "+b.path("broker.pem"), "keyfile "+b.path("broker.pem"))
	conf = appendIf(conf, b.certificates, "cafile "+b.path("pump.pem"), "require_certificate true",
		"use_identity_as_username true")
	b.write("mosquitto.conf", strings.Join(append(conf, b.extra...), "\n")+"\n")
	b.mosquitto = startProgram(b.t, command("mosquitto", "-c", b.path("mosquitto.conf")))
	b.mosquitto.waitOutput(" running")
}

// stop sends SIGTERM or SIGKILL and waits for the broker to exit.
func (b *broker) stop(signal syscall.Signal) {
	b.t.Helper()

	switch {
	case b.kind == mosquitto:
		b.mosquitto.stop(signal)
	case signal == syscall.SIGKILL:
		b.wayside.Kill()
	default:
		b.wayside.Stop()
	}
}

func (b *broker) restart(signal syscall.Signal) {
	b.t.Helper()
	b.stop(signal)
	b.start()
}

// reload sends SIGHUP and waits until the broker has read its files. A test calls it at most once.
func (b *broker) reload() {
	b.t.Helper()
	if b.kind == wayside {
		harness.Must(b.t, b.wayside.Signal(syscall.SIGHUP))
		b.wayside.WaitLog("configuration reloaded")
		return
	}

	harness.Must(b.t, b.mosquitto.cmd.Process.Signal(syscall.SIGHUP))
	b.mosquitto.waitOutput("Reloading config") // it serves no client until it is done
}

// operator returns a request of a 5.0 client that may do everything.
func (b *broker) operator(id string) request {
	r := request{URL: "mqtt://" + b.addr, Version: v5, ID: id, QoS: 2}
	if b.auth {
		r.User = "ops"
		r.Password = "ops-secret"
	}

	return r
}

// publish publishes messages as the operator.
func (b *broker) publish(messages ...message) {
	b.t.Helper()
	r := b.operator("operator")
	r.Publish = messages
	open(b.t, connectPaho5, r).mustSucceed().disconnect()
}

// publishAll is like publish, but does not wait for each acknowledgement before the next message. It
// uses 3.1.1 without credentials.
func (b *broker) publishAll(messages []message) {
	b.t.Helper()
	wait := func(token paho3.Token) {
		if !token.WaitTimeout(harness.Timeout) || token.Error() != nil {
			b.t.Fatalf("no acknowledgement from %s: %v", b.kind, token.Error())
		}
	}
	c := paho3.NewClient(paho3.NewClientOptions().AddBroker("mqtt://" + b.addr).SetAutoReconnect(false))
	wait(c.Connect())
	defer c.Disconnect(0)

	var tokens []paho3.Token
	for _, m := range messages {
		tokens = append(tokens, c.Publish(m.Topic, m.QoS, m.Retain, m.Payload))
	}

	for _, token := range tokens {
		wait(token)
	}
}

// subscribe subscribes as the operator, with QoS 2 and Retain As Published.
func (b *broker) subscribe(id string, filters ...string) *connection {
	b.t.Helper()
	r := b.operator(id)
	r.Filters = filters
	r.RetainAsPublished = true

	return open(b.t, connectPaho5, r).mustSucceed()
}

// program is a child process whose output goes to a file.
type program struct {
	t      *testing.T
	cmd    *exec.Cmd
	file   string
	exited chan struct{}
}

// startProgram starts a command and kills it when the test ends.
func startProgram(t *testing.T, cmd *exec.Cmd) *program {
	t.Helper()
	file, err := os.Create(filepath.Join(t.TempDir(), "output"))
	harness.Must(t, err)
	defer file.Close()

	cmd.Stdout = file
	cmd.Stderr = file
	harness.Must(t, cmd.Start())
	p := &program{t: t, cmd: cmd, file: file.Name(), exited: make(chan struct{})}
	go func() {
		cmd.Wait()
		close(p.exited)
	}()
	t.Cleanup(func() {
		p.stop(syscall.SIGKILL)
		logOnFailure(t, cmd.Args[0], p.output())
	})

	return p
}

func (p *program) stop(signal syscall.Signal) {
	p.cmd.Process.Signal(signal)
	harness.Eventually(p.t, p.cmd.Args[0]+" to exit", p.hasExited)
}

func (p *program) hasExited() bool {
	select {
	case <-p.exited:
		return true
	default:
		return false
	}
}

func (p *program) output() string {
	data, _ := os.ReadFile(p.file)
	return string(data)
}

// waitOutput waits for a line that contains all fragments.
func (p *program) waitOutput(fragments ...string) {
	p.t.Helper()
	harness.Eventually(p.t, fmt.Sprintf("%s to print %q", p.cmd.Args[0], fragments), func() bool {
		if p.hasExited() {
			p.t.Fatalf("%s exited: %v", p.cmd.Args[0], p.cmd.ProcessState)
		}

		return harness.FindLine(p.output(), fragments...) != ""
	})
}

func logOnFailure(t *testing.T, name, output string) {
	if t.Failed() {
		t.Logf("end of the output of %s:\n%s", name, output[max(0, len(output)-2000):])
	}
}
