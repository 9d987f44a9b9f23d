package systemtest

import (
	"crypto/tls"
	"crypto/x509"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/coder/websocket"

	"wayside/cmd/wayside/internal/cmdtest"
	"wayside/cmd/wayside/internal/exit"
	mqttapi "wayside/edge/frontend/mqtt/api"
	"wayside/edge/frontend/mqtt/mqtttest"
)

// anyPort is a listen address with a free port.
const anyPort = "127.0.0.1:0"

// connectMQTT connects an MQTT 5.0 client with a persistent session to the plain listener.
func (b *testBroker) connectMQTT(clientID, password string) *mqtttest.Client {
	b.t.Helper()
	connect := mqtttest.Packet{
		ClientID:   clientID,
		Password:   password,
		Properties: mqtttest.Properties{mqtttest.SessionExpiry.Int(3600)},
	}

	return mqtttest.Connect(b.t, b.address("mqtt"), mqtttest.V5, connect)
}

func TestEveryMQTTListenerStoresKeyedMessages(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	b, _, _ := serveTLS(t, dir,
		append(setFlags("listen.mqtt_tls="+anyPort, "listen.mqtt_ws="+anyPort, "listen.mqtt_wss="+anyPort,
			`listen.http_origins=["https://hmi.example"]`), "--mqtt", anyPort)...)
	pem, err := os.ReadFile(filepath.Join(dir, "cert"))
	if err != nil {
		t.Fatal(err)
	}

	config := &tls.Config{RootCAs: x509.NewCertPool()}
	config.RootCAs.AppendCertsFromPEM(pem)
	dialWebSocket := func(url, origin string) (net.Conn, error) {
		ws, _, err := websocket.Dial(t.Context(), url, &websocket.DialOptions{
			Subprotocols: []string{"mqtt"}, HTTPHeader: http.Header{"Origin": {origin}},
			HTTPClient: &http.Client{Transport: &http.Transport{TLSClientConfig: config, DisableKeepAlives: true}},
		})
		if err != nil {
			return nil, err
		}

		return websocket.NetConn(t.Context(), ws, websocket.MessageBinary), nil
	}
	want := ""
	for name, dial := range map[string]func(string) (net.Conn, error){
		"mqtt":     func(at string) (net.Conn, error) { return net.Dial("tcp", at) },
		"mqtt_tls": func(at string) (net.Conn, error) { return tls.Dial("tcp", at, config) },
		"mqtt_ws":  func(at string) (net.Conn, error) { return dialWebSocket("ws://"+at, "https://hmi.example") },
		"mqtt_wss": func(at string) (net.Conn, error) { return dialWebSocket("wss://"+at, "https://hmi.example") },
	} {
		conn, err := dial(b.address(name))
		if err != nil {
			t.Fatalf("%s: %v", name, err)
		}

		c := mqtttest.NewClient(t, mqtttest.NewConn(conn, mqtttest.V311))
		c.Connect(mqtttest.Packet{ClientID: name, CleanStart: true})
		c.Publish(mqtttest.Packet{Topic: "via/" + name, Payload: "21.5", QoS: 1})
		want += "via/" + name + " 21.5\n"
	}

	if conn, err := dialWebSocket("ws://"+b.address("mqtt_ws"), "https://other.example"); err == nil {
		conn.Close()
		t.Error("a page of another origin may connect")
	}

	consume := []string{"consume", "mqtt", "--from", "earliest", "-n", "4", "--url", b.url}
	run(t, "", append(consume, "--keys")...).want(t, exit.OK, want, "")
	run(t, "", consume...).want(t, exit.OK, strings.Repeat("21.5\n", 4), "")
	b.stop()
}

func TestMQTTMappingsSelectWhatReachesTheCloud(t *testing.T) {
	t.Parallel()
	cloud := serve(t, t.TempDir())
	arrivals := newConsumer(t, cloud.client(), "telemetry", "s")
	b := serve(t, t.TempDir(), setFlags("listen.mqtt="+anyPort, `mqtt.mappings=[{filter: "tele/#", topic: telemetry}]`,
		"uplink.url="+cloud.url, "uplink.routes=[{from: telemetry}]")...)
	c := b.connectMQTT("plug", "")
	c.Publish(mqtttest.Packet{Topic: "stat/plug", Payload: "local", QoS: 1})
	c.Publish(mqtttest.Packet{Topic: "tele/plug", Payload: "forwarded", QoS: 1})
	if got := receive(t, arrivals, 1); got[0] != "forwarded" {
		t.Errorf("the cloud got %q", got)
	}

	// Both owners of system subscriptions are consulted.
	b.wantResponse("DELETE /admin/v2/persistent/public/default/telemetry/subscription/wayside.mqtt?force=true",
		http.StatusPreconditionFailed, "MQTT")
	b.wantResponse(
		"DELETE /admin/v2/persistent/public/default/telemetry/subscription/wayside.uplink.telemetry?force=true",
		http.StatusPreconditionFailed, "")
}

func TestMQTTSessionsAreListedAndDeleted(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	b := serve(t, dir, "--mqtt", anyPort)
	const hostile = "../\u202e?a=%"
	sleeper := b.connectMQTT(hostile, "")
	sleeper.Subscribe("cmnd/#", 1)
	sleeper.Disconnect()
	b.connectMQTT("panel", "").Publish(mqtttest.Packet{Topic: "cmnd/pump", Payload: "ON", QoS: 1, Retain: true})
	if got := b.metric(`wayside_mqtt_received_total{cluster="standalone",qos="1"}`); got != "1" {
		t.Errorf("received %s messages with QoS 1, want 1", got)
	}

	b.stop()

	b = serve(t, dir, "--mqtt", anyPort)
	var status mqttapi.Status
	cmdtest.Eventually(t, "the message is queued", func() bool {
		statusSection(t, b, "mqtt", &status)
		return status.QueuedMessages == 1
	})
	if status.Sessions != 2 || status.RetainedMessages != 1 || status.Largest[0].ClientID != hostile ||
		status.Largest[0].Backlog != 1 {
		t.Errorf("status is %+v", status)
	}

	run(t, "", "status", "--all", "--admin", b.admin).want(t, exit.OK,
		"1 queued, 1 retained\n         0 connections, 2 persistent sessions, 1 subscription", "")
	list := run(t, "", "mqtt", "sessions", "-n", "1", "--admin", b.admin)
	for _, part := range []string{`../\u202e?a=%  offline`, "cmnd/#", "1 more: continue with --from 1"} {
		list.want(t, exit.OK, part, "")
	}

	for _, query := range []string{"n=0", "n=201", "from=-1", "sort=size"} {
		b.wantResponse("GET "+mqttapi.SessionsPath+"?"+query, http.StatusPreconditionFailed, "Parameter")
	}

	run(t, "", "mqtt", "delete", hostile, "--admin", b.admin).want(t, exit.Usage, "",
		`\u202e?a=% discards 1 queued message and 1 subscription`)
	run(t, "", "mqtt", "delete", hostile+"x", "--admin", b.admin).want(t, exit.Failure, "", "did you mean")
	run(t, "", "mqtt", "delete", hostile, "--yes", "--admin", b.admin).want(t, exit.OK, "deleted", anything)
	run(t, "", "mqtt", "delete", hostile, "--admin", b.admin).want(t, exit.Failure, "", "MQTT session not found")
	if b.connectMQTT(hostile, "").Connack.SessionPresent {
		t.Error("the deleted session is present")
	}
}

func TestMQTTTopicsAreCreatedWhateverTheTopicSettings(t *testing.T) {
	t.Parallel()
	b := serve(t, t.TempDir(), setFlags("listen.mqtt="+anyPort, "mqtt.topic=plant/line/mqtt",
		"topics.auto_create=false", "topics.auto_partitions=4")...)
	b.connectMQTT("plug", "").Publish(mqtttest.Packet{Topic: "a", Payload: "stored", QoS: 1})
	run(t, "", "consume", "plant/line/mqtt", "--from", "earliest", "-n", "1", "--url", b.url).want(t,
		exit.OK, "stored", "")
}

// After a network outage, the broker still has the old connection of each client.
func TestMQTTClientReconnectsAtTheConnectionLimit(t *testing.T) {
	t.Parallel()
	b := serve(t, t.TempDir(), setFlags("listen.mqtt="+anyPort, "limits.connections=3")...)
	for _, id := range []string{"a", "b", "c", "a"} {
		b.connectMQTT(id, "")
	}

	c := mqtttest.Open(t, b.address("mqtt"), mqtttest.V5)
	c.Send(mqtttest.Packet{Type: mqtttest.CONNECT, ClientID: "d"})
	if got := c.Expect(mqtttest.CONNACK).Reason; got != 0x97 {
		t.Errorf("a fourth client gets reason %#x, want 0x97", got)
	}

	b.wantHealth("connections_refused")
	if got := b.metric("wayside_mqtt_refused_connections_total"); got != "1" {
		t.Errorf("%s refused connections, want 1", got)
	}
}

func TestDisabledMQTTLeavesNoSubscription(t *testing.T) {
	t.Parallel()
	const subscriptions = "GET /admin/v2/persistent/public/default/mqtt/subscriptions"
	dir := t.TempDir()
	b := serve(t, dir, "--mqtt", anyPort)
	b.wantResponse(subscriptions, http.StatusOK, "wayside.mqtt")
	b.stop()
	b = serve(t, dir)
	b.wantResponse(subscriptions, http.StatusOK, "[]")
	if _, text := b.get("/metrics"); strings.Contains(text, "wayside_mqtt_") {
		t.Error("a broker without MQTT has MQTT metrics")
	}
}

func TestBrokenACLNeverWidensAccess(t *testing.T) {
	t.Parallel()
	const success, denied = 0, 0x87
	dir := t.TempDir()
	file := filepath.Join(dir, "acl")
	args := serveArgs(filepath.Join(dir, "data"), setFlags("listen.mqtt="+anyPort, "mqtt.acl_file="+file,
		"auth.enabled=true", "auth.anonymous_role=guest", "auth.basic.htpasswd_file="+filepath.Join(dir, "users"),
		"auth.superuser_roles=[guest]")...)
	cmdtest.WriteFile(t, filepath.Join(dir, "users"), []byte("plug:{SHA}W6ph5Mm5Pz8GgiULbPgzG37mj9g=\n"))
	var b *testBroker
	wantPublish := func(topic string, reason byte) {
		t.Helper()
		c := mqtttest.Connect(t, b.address("mqtt"), mqtttest.V5, mqtttest.Packet{
			CleanStart: true,
			UserName:   "plug",
			Password:   "password",
		})
		c.Send(mqtttest.Packet{Type: mqtttest.PUBLISH, ID: 1, QoS: 1, Topic: topic})
		if got := c.Expect(mqtttest.PUBACK).Reason; got != reason {
			t.Errorf("publishing to %s: reason %#x, want %#x", topic, got, reason)
		}

		c.Disconnect()
	}
	run(t, "", args...).want(t, exit.Usage, "", "cannot use mqtt.acl_file: "+file)

	cmdtest.WriteFile(t, file, []byte("user plug\ntopic a\n"))
	b = start(t, cmdtest.Env(), args...).ready()
	wantPublish("a", success)
	wantPublish("b", denied)

	cmdtest.WriteFile(t, file, []byte("user plug\ntopic b\n"))
	b.signals <- syscall.SIGHUP
	b.waitLog("configuration reloaded")
	wantPublish("a", denied)
	wantPublish("b", success)

	cmdtest.WriteFile(t, file, []byte("user plug\ntopic a\ntopik b\n"))
	run(t, "", "reload", "--admin", b.admin).want(t, exit.Usage, "", "line 3")
	wantPublish("a", denied)
	wantPublish("b", success)
	run(t, "", "status", "--admin", b.admin).want(t, exit.Failure, "WARNING mqtt_acl", anything)
	b.stop()

	b = start(t, cmdtest.Env(), args...).ready()
	wantPublish("a", denied)
	wantPublish("b", denied)
	run(t, "", "status", "--admin", b.admin).want(t, exit.Failure, "ERROR mqtt_acl", anything)
	cmdtest.WriteFile(t, file, []byte("user plug\ntopic a\n"))
	run(t, "", "reload", "--admin", b.admin).want(t, exit.OK, "reloaded", "")
	wantPublish("a", success)
	if _, text := b.get("/readyz"); strings.Contains(text, "mqtt_acl") {
		t.Errorf("the problem outlives its cause: %s", text)
	}
}

func TestDoctorChecksTheACLAndTheRoutesOfMQTTTopics(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	res := run(t, "",
		append([]string{"doctor", "--data", dir, "--listen", anyPort, "--admin", anyPort, "--mqtt", anyPort}, setFlags(
			"auth.enabled=true", "auth.anonymous_role=guest", "mqtt.acl_file="+filepath.Join(dir, "none"),
			"mqtt.mappings=[{filter: a, topic: up}]",
			"uplink.url=pulsar://"+unusedAddress(t), "uplink.routes=[{from: up}]")...)...)
	for _, part := range []string{
		"listen.mqtt ", "none: no such file", "all other MQTT messages stay on this gateway",
		`messages of "a" are forwarded`,
	} {
		res.want(t, exit.Failure, part, anything)
	}
}

func TestDoctorSaysWhatTheClientCAAdmits(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	res := run(t, "", append([]string{"doctor", "--data", dir, "--listen", anyPort, "--admin", anyPort}, setFlags(
		"auth.enabled=true", "auth.basic.htpasswd_file="+filepath.Join(dir, "passwd"), "listen.mqtt_tls="+anyPort,
		"tls.cert_file="+filepath.Join(dir, "cert"), "tls.key_file="+filepath.Join(dir, "key"),
		"tls.client_ca_file="+filepath.Join(dir, "ca"))...)...)
	res.want(t, exit.Failure, "every certificate of this CA logs in without a password", anything)
}
