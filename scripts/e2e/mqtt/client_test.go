package mqtt

import (
	"bufio"
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"wayside/scripts/e2e/harness"
)

// The protocol levels in CONNECT.
const (
	v31  = 3
	v311 = 4
	v5   = 5
)

// message is an MQTT application message. The fields from ContentType on need MQTT 5.0.
type message struct {
	Topic   string `json:"topic"`
	Payload []byte `json:"payload,omitempty"`
	QoS     byte   `json:"qos"`
	Retain  bool   `json:"retain"`

	ContentType    string      `json:"contentType,omitempty"`
	ResponseTopic  string      `json:"responseTopic,omitempty"`
	Correlation    string      `json:"correlation,omitempty"`
	UTF8           bool        `json:"utf8,omitempty"`
	Expiry         uint32      `json:"expiry,omitempty"` // seconds
	User           [][2]string `json:"user,omitempty"`
	SubscriptionID int         `json:"subscriptionId,omitempty"`
}

func text(topic, payload string, qos byte) message {
	return message{Topic: topic, Payload: []byte(payload), QoS: qos}
}

func retained(topic, payload string, qos byte) message {
	return message{Topic: topic, Payload: []byte(payload), QoS: qos, Retain: true}
}

// String returns the form in which messages are compared. The expiry is rounded up to hours, because
// it decreases while the broker holds the message.
func (m message) String() string {
	s := fmt.Sprintf("%s %q qos=%d", m.Topic, m.Payload, m.QoS)
	if len(m.Payload) > 100 {
		s = fmt.Sprintf("%s sha256=%x qos=%d", m.Topic, sha256.Sum256(m.Payload), m.QoS)
	}

	add := func(present bool, name string, value any) {
		if present {
			s += fmt.Sprintf(" %s=%v", name, value)
		}
	}
	add(m.Retain, "retain", m.Retain)
	add(m.ContentType != "", "type", m.ContentType)
	add(m.ResponseTopic != "", "response", m.ResponseTopic)
	add(m.Correlation != "", "correlation", m.Correlation)
	add(m.UTF8, "utf8", m.UTF8)
	add(m.Expiry != 0, "hours", (m.Expiry+3599)/3600)
	add(len(m.User) > 0, "user", m.User)
	add(m.SubscriptionID != 0, "subscription", m.SubscriptionID)

	return s
}

// request describes one MQTT connection and what the client does on it.
type request struct {
	URL        string   `json:"url"` // with the scheme mqtt, mqtts, ws or wss
	Version    int      `json:"version"`
	ID         string   `json:"id"`
	Persistent bool     `json:"persistent"` // in 5.0, with a session expiry of one hour
	User       string   `json:"user,omitempty"`
	Password   string   `json:"password,omitempty"`
	CA         string   `json:"ca,omitempty"`   // the path of a PEM file
	Cert       string   `json:"cert,omitempty"` // the path of a PEM file with a certificate and its key
	Will       *message `json:"will,omitempty"`

	// The options apply to all filters.
	Filters           []string `json:"filters,omitempty"`
	QoS               byte     `json:"qos"`
	NoLocal           bool     `json:"noLocal"`
	RetainAsPublished bool     `json:"retainAsPublished"`
	SubscriptionID    int      `json:"subscriptionId,omitempty"`

	Publish []message `json:"publish,omitempty"`
}

// outcome holds the broker's responses to a request.
type outcome struct {
	Connack        int    `json:"connack"`
	SessionPresent bool   `json:"sessionPresent"`
	Granted        []int  `json:"granted"` // the SUBACK code of each filter
	Acks           []int  `json:"acks"`    // the code of each PUBACK and PUBREC; 0 before 5.0
	Error          string `json:"error"`   // why the client stopped early, if no code says so
}

// event is a report of a client. Exactly one field is set.
type event struct {
	Outcome *outcome `json:"outcome"`
	Message *message `json:"message"`
	Closed  bool     `json:"closed"`
}

// A connectFunc carries out a request and reports events, which may be concurrent. It need not wait
// for the outcome. The function that it returns disconnects.
type connectFunc func(t *testing.T, r request, report func(event)) (disconnect func())

// feature is something that not every client can do or show.
type feature int

const (
	tcp feature = iota + 1
	webSocket
	clientCertificate
	sessionPresent
	subscriptionID
	noLocal
	emptyLevel       // Node-RED drops a message in which + matches an empty topic level
	repeatedProperty // Node-RED joins the values of a repeated user property
)

// client is an MQTT client under test.
type client struct {
	name     string
	versions []int
	lacks    []feature
	full     bool // only in the full run
	start    func(*testing.T) connectFunc
}

func (c client) has(f feature) bool { return !slices.Contains(c.lacks, f) }

func clients() []client {
	all := []int{v31, v311, v5}
	inProcess := func(f connectFunc) func(*testing.T) connectFunc { return func(*testing.T) connectFunc { return f } }

	return []client{
		{
			name:     "mosquitto-clients",
			versions: all,
			lacks:    []feature{webSocket, sessionPresent, noLocal},
			start:    inProcess(connectCommands),
		},
		{name: "paho.mqtt.golang", versions: []int{v31, v311}, start: inProcess(connectPaho3)},
		{name: "paho.golang", versions: []int{v5}, start: inProcess(connectPaho5)},
		{name: "paho-python", versions: all, start: func(t *testing.T) connectFunc {
			return startDriver(t, harness.Env(t, "WAYSIDE_PYTHON"), "python/driver.py")
		}},
		{name: "mqtt.js", versions: all, start: func(t *testing.T) connectFunc {
			return startDriver(t, "node", "node/driver.js")
		}},
		{name: "browser", versions: all, lacks: []feature{tcp, clientCertificate}, full: true, start: startBrowser},
		// The HiveMQ client and Node-RED assign subscription identifiers themselves, and route by them.
		{
			name:     "hivemq",
			versions: []int{v311, v5},
			lacks:    []feature{subscriptionID},
			full:     true,
			start: func(t *testing.T) connectFunc {
				return startDriver(t, "java", "-Xmx256m",
					"-cp", harness.Env(t, "WAYSIDE_HIVEMQ")+"/*", "java/Driver.java")
			},
		},
		{
			name:     "node-red",
			versions: all,
			lacks:    []feature{subscriptionID, emptyLevel, repeatedProperty},
			full:     true,
			start: func(t *testing.T) connectFunc {
				return startDriver(t, "node", "nodered/driver.js", harness.Env(t, "WAYSIDE_NODE_RED"), t.TempDir())
			},
		},
	}
}

func startBrowser(t *testing.T) connectFunc { return startDriver(t, "node", "node/browser.js") }

// command returns a command that the kernel kills if the test process dies.
func command(name string, args ...string) *exec.Cmd {
	cmd := exec.Command(name, args...)
	cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	return cmd
}

// startDriver starts a driver process, which ends with the test. See the package documentation.
func startDriver(t *testing.T, name string, args ...string) connectFunc {
	cmd := command(name, args...)
	cmd.Stderr = os.Stderr
	stdin, err := cmd.StdinPipe()
	harness.Must(t, err)
	stdout, err := cmd.StdoutPipe()
	harness.Must(t, err)
	harness.Must(t, cmd.Start())
	t.Cleanup(func() {
		defer time.AfterFunc(harness.Timeout, func() { cmd.Process.Kill() }).Stop()

		stdin.Close()
		cmd.Wait()
	})
	port, err := bufio.NewReader(stdout).ReadString('\n')
	if err != nil {
		t.Fatalf("%v did not print its port: %v", cmd.Args, err)
	}

	return func(t *testing.T, r request, report func(event)) func() {
		control, err := net.Dial("tcp", "127.0.0.1:"+strings.TrimSpace(port))
		harness.Must(t, err)
		harness.Must(t, json.NewEncoder(control).Encode(r))
		done := make(chan struct{})
		go func() {
			defer close(done)

			for events := json.NewDecoder(control); ; {
				var e event
				if err := events.Decode(&e); err != nil {
					if err != io.EOF {
						t.Errorf("read from the driver: %v", err)
					}

					return
				}

				report(e)
			}
		}()

		return func() {
			control.SetDeadline(time.Now().Add(harness.Timeout))
			control.(*net.TCPConn).CloseWrite()
			<-done
			control.Close()
		}
	}
}
