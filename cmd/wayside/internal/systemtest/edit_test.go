package systemtest

import (
	"net/http"
	"os"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/apache/pulsar-client-go/pulsar"

	"wayside/cmd/wayside/internal/cmdtest"
	"wayside/cmd/wayside/internal/exit"
	mqttapi "wayside/edge/frontend/mqtt/api"
	"wayside/edge/frontend/mqtt/mqtttest"
)

func writeConfig(t *testing.T, text string) {
	t.Helper()
	cmdtest.WriteFile(t, "f.yaml", []byte(text))
}

func TestConfigCheckRefusesWhatCannotWork(t *testing.T) {
	cmdtest.ChdirWithConfig(t, "")
	cert, key := cmdtest.SelfSignedCert(t, "a")
	_, otherKey := cmdtest.SelfSignedCert(t, "b")
	for name, data := range map[string][]byte{
		"cert":  cert,
		"key":   key,
		"other": otherKey,
		"junk":  []byte("junk\n"),
		"empty": nil,
	} {
		cmdtest.WriteFile(t, name, data)
	}

	const (
		tls    = "listen: {pulsar_tls: ':0'}\ntls:\n"
		auth   = "auth:\n  enabled: true\n  superuser_roles: [root]\n"
		mqtt   = "listen: {mqtt: ':0'}\n"
		uplink = "uplink:\n  url: pulsar+ssl://cloud\n  routes: [{from: a}]\n"
	)
	for text, want := range map[string]string{
		tls +
			"  cert_file: none\n  key_file: key": "f.yaml:3:14: tls.cert_file: none: no such file",
		tls +
			"  cert_file: cert\n  key_file: none": "f.yaml:4:13: tls.key_file: none: no such file",
		tls +
			"  cert_file: cert\n  key_file: other": "f.yaml:3:14: tls.cert_file: cert and other: tls: private key does not match",
		tls +
			"  cert_file: cert\n  key_file: key\n  client_ca_file: junk": "f.yaml:5:19: tls.client_ca_file: junk: no certificate",

		auth + "  token: {secret_key_file: junk}":                   "f.yaml:4:28: auth.token.secret_key_file: junk: ",
		auth + "  token: {public_key_file: junk}":                   "auth.token.public_key_file: junk: ",
		auth + "  token: {jwks_file: junk, audience: a}":            "auth.token.jwks_file: junk: ",
		auth + "  basic: {htpasswd_file: .}":                        "auth.basic.htpasswd_file: .: is a directory",
		mqtt + auth + "  anonymous_role: a\nmqtt: {acl_file: junk}": "f.yaml:6:18: mqtt.acl_file: junk: ",

		uplink +
			"  auth: {token_file: empty}": "f.yaml:4:22: uplink.auth.token_file: empty: file is empty",
		uplink +
			"  auth: {tls: {cert_file: cert, key_file: none}}": "f.yaml:4:43: uplink.auth.tls.key_file: " +
			"none: no such file",
		uplink + "  auth: {basic: {user: a, password_file: none}}":      "uplink.auth.basic.password_file: none: ",
		uplink + "  auth: {oauth2: {key_file: junk}}":                   "uplink.auth.oauth2.key_file: junk: ",
		uplink + "  tls: {ca_file: none}":                               "uplink.tls.ca_file: none: ",
		uplink + "  proxy: {url: 'http://p:1', credentials_file: junk}": "uplink.proxy.credentials_file: junk: ",

		"storage: {path: junk}":                    "f.yaml:1:17: storage.path: data directory is a file",
		"storage: {path: none/data}":               "storage.path: parent of the data directory is missing",
		"storage: {quota: 1MiB, file_limit: 1MiB}": "storage.file_limit: 1MiB is below the minimum of 2MiB",

		"listen: {mqtt: ':6650'}":              "listen.mqtt: :6650 is already used by listen.pulsar",
		"listen: {http: 'localhost:8080'}":     "listen.http: localhost:8080 is already used by listen.admin",
		"listen: {mqtt: '[::]:06650'}":         "listen.mqtt: [::]:06650 is already used by listen.pulsar",
		"listen: {mqtt: '192.0.2.1:1883'}":     "f.yaml:1:16: listen.mqtt: this machine cannot listen on 192.0.2.1:1883",
		"listen: {advertised: ':6650'}":        "listen.advertised: ",
		"listen: {advertised: 'pulsar://a:0'}": "listen.advertised: ",

		mqtt +
			"mqtt: {topic: wayside.dlq}": "f.yaml:2:15: mqtt.topic: persistent://public/default/wayside.dlq is reserved",
		mqtt + "mqtt: {mappings: [{filter: $SYS/x/#, topic: a}]}": "never applies",
		mqtt +
			"mqtt: {mappings: [{filter: a, topic: b}]}\nuplink: {url: 'pulsar://c', routes: [{from: a, dead_letter_topic: b}]}": "f.yaml:2:38: mqtt.mappings[0].topic: ",
	} {
		writeConfig(t, text)
		args := []string{"config", "check", "-c", "f.yaml"}
		if !strings.HasPrefix(text, "storage") {
			args = append(args, "--data", "data")
		}

		run(t, "", args...).want(t, exit.Usage, "", want)
	}

	writeConfig(t, tls+"  cert_file: cert\n  key_file: key\nnamespaces: {a/b: {quota: 2GiB}}")
	run(t, "", "config", "check", "-c", "f.yaml", "--data", "data").want(t, exit.OK, "f.yaml: ok\n",
		"warning: f.yaml:5:27: namespaces.a/b.quota: never applies")
	writeConfig(t, "storage: {path: none/data}\n"+uplink+"  tls: {ca_file: none}\n  auth: {token: '${TOKEN}'}")
	run(t, "", "config", "check", "-c", "f.yaml", "--other-machine").want(t, exit.OK, "f.yaml: ok\n", "")
	if _, err := os.Stat("data"); err == nil {
		t.Error("a check has created the data directory")
	}
}

func TestRefusedReloadChangesNothing(t *testing.T) {
	cmdtest.ChdirWithConfig(t, "log: {level: info}")
	b := serve(t, "data", "-c", "f.yaml")
	b.wantResponse("PUT /admin/v2/persistent/public/default/wide/partitions 2", http.StatusNoContent, "")
	const partitioned = "listen: {mqtt: ':0'}\nmqtt: {topic: wide}"
	for text, want := range map[string]string{
		"listen: {pulsar_tls: ':0'}\ntls: {cert_file: none, key_file: none}": "f.yaml:3:18: tls.cert_file: none: no such file",
		partitioned: "wide cannot store MQTT messages, because it is partitioned",
	} {
		writeConfig(t, "log: {level: debug}\n"+text)
		refused := run(t, "", "reload", "--admin", b.admin)
		refused.want(t, exit.Usage, "", want)
		refused.want(t, exit.Usage, "", "nothing was reloaded")
		run(t, "", "config", "check", "-c", "f.yaml", "--against-running", "--admin", b.admin).want(t,
			exit.Usage, "", want)
		b.wantResponse("GET /admin/v2/wayside/config", http.StatusOK, "level: info")
	}
}

func TestPreviewOpensNoFile(t *testing.T) {
	cmdtest.ChdirWithConfig(t, "log: {level: "+secretMarker+"}")
	b := serve(t, "data")
	b.wantResponse(`POST /admin/v2/wayside/config/preview {"file":"f.yaml"}`,
		http.StatusUnprocessableEntity, "is empty")
	b.wantResponse(
		`POST /admin/v2/wayside/config/preview {"yaml":"{listen: {admin_tls: ':0'}, tls: {cert_file: f.yaml, key_file: none}}"}`,
		http.StatusOK, "tls.key_file")
}

func TestStartLogsWhatAnEditDoesToStoredState(t *testing.T) {
	cmdtest.ChdirWithConfig(t, "namespaces: {a/b: {retention: 1h}}")

	// Other ports at a restart would be an edit too.
	args := []string{"-c", "f.yaml", "--listen", unusedAddress(t), "--admin", unusedAddress(t)}
	b := serve(t, "data", args...)
	client := b.client()
	newConsumer(t, client, "a/b/t", "s").Close()
	publish(t, newProducer(t, client, producerOptions("a/b/t")), strings.Repeat("x", 2<<20))
	client.Close()
	writeConfig(t, "storage: {quota: 1MiB}")
	effects := []string{"exceeds the limit of 1.0 MiB: it is kept", "namespace a/b keeps its 1 topic"}
	for _, effect := range effects {
		run(t, "", "reload", "--admin", b.admin).want(t, exit.OK, effect, "")
	}

	b.stop()

	b = serve(t, "data", args...)
	for _, want := range append(effects, "storage.quota: 1GiB -> 1MiB", "namespaces: removed a/b {retention: 1h}") {
		if !strings.Contains(b.stderr(), want) {
			t.Errorf("the log lacks %q:\n%s", want, b.stderr())
		}
	}

	b.stop()
	if b = serve(t, "data", args...); strings.Contains(b.stderr(), "configuration changed") {
		t.Errorf("a start without an edit reports one:\n%s", b.stderr())
	}
}

func TestLoweredLimitsStillDeliverAndForwardStoredMessages(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	route := "uplink.routes=[{from: t}]"
	b := serve(t, dir, setFlags("uplink.url=pulsar://"+unusedAddress(t), route, "limits.memory=256MiB")...)
	client := b.client()
	newConsumer(t, client, "t", "s").Close()
	want := []string{"first", strings.Repeat("x", 4500<<10), "last"}
	options := producerOptions("t")
	options.DisableBatching = true
	publish(t, newProducer(t, client, options), want...)
	client.Close()
	b.stop()

	cloud := serve(t, t.TempDir())
	arrived := newConsumer(t, cloud.client(), "t", "s")
	b = serveAsConfigured(t, dir, setFlags("uplink.url="+cloud.url, route, "limits.message_size=64KiB")...)
	if got := receive(t, arrived, 3); !slices.Equal(got, want) {
		t.Errorf("the cloud got %.10q", got)
	}

	// The consumer reconnects. Its Shared subscription then redelivers messages, possibly after a newer one.
	slices.Sort(want)
	local := newConsumer(t, b.client(), "t", "s")
	for got := []string{}; !slices.Equal(got, want); {
		select {
		case m := <-local.Chan():
			got = slices.Compact(slices.Sorted(slices.Values(append(got, string(m.Payload())))))
		case <-time.After(cmdtest.Timeout):
			t.Fatalf("got %.10q", got)
		}
	}

	_, err := newProducer(t, b.client(), options).Send(t.Context(),
		&pulsar.ProducerMessage{Payload: make([]byte, 100<<10)})
	if err == nil {
		t.Error("a message above the new limit was accepted")
	}
}

func TestSessionsCanBeDeletedWhileMQTTIsOff(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	b := serve(t, dir, "--mqtt", anyPort)
	c := b.connectMQTT("away", "")
	c.Subscribe("a", 1)
	c.Disconnect()
	c = b.connectMQTT("sensor", "")
	for range 12 {
		c.Publish(mqtttest.Packet{Topic: "a", QoS: 1, Payload: strings.Repeat("x", 100<<10)})
	}

	c.Disconnect()
	b.stop()

	b = serve(t, dir, setFlags("storage.quota=1MiB", fastMaintenance)...)
	status := func() string { return run(t, "", "status", "--all", "--admin", b.admin).stdout }
	cmdtest.Eventually(t, "status names the queues", func() bool { return strings.Contains(status(), "MQTT is off") })
	run(t, "", "mqtt", "delete", "--match", "*", "--yes", "--admin", b.admin).want(t, exit.OK,
		"2 MQTT sessions deleted", anything)
	cmdtest.Eventually(t, "the space is free", func() bool { return !strings.Contains(status(), "MQTT is off") })
	b.stop()
	b = serve(t, dir, "--mqtt", anyPort)
	b.wantResponse("GET "+mqttapi.SessionsPath, http.StatusOK, `"total":0`)
}

// Each step leaves a queued message, a retained one and an open QoS 2 flow for the next configuration.
func TestMappingEditsKeepQueuesFlowsAndRetainedMessages(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	var want []string
	for i, edit := range []string{
		"mqtt.mappings=[]",
		"mqtt.mappings=[{filter: a/#, topic: one}, {filter: b/#, topic: two}]",
		"mqtt.mappings=[{filter: b/#, topic: two}, {filter: a/#, topic: one}]",
		"mqtt.mappings=[{filter: a/#, topic: two}]",
		"listen.mqtt=",
		"mqtt.topic=x/y/z",
		"mqtt.mappings=[{filter: a/#, topic: one}]",
		"mqtt.mappings=[]",
	} {
		b := serve(t, dir, "--mqtt", anyPort, "--set", smallSegments, "--set", edit)
		if edit == "listen.mqtt=" {
			b.stop()
			continue
		}

		if i == 0 {
			away := b.connectMQTT("away", "")
			away.Subscribe("a/#", 2)
			away.Disconnect()
		}

		c := b.connectMQTT("sensor", "")
		if len(want) > 0 { // the sensor has missed the PUBREC
			c.Send(mqtttest.Packet{
				Type:    mqtttest.PUBLISH,
				ID:      7,
				QoS:     2,
				Dup:     true,
				Topic:   "a/b",
				Payload: want[len(want)-1],
			})
			c.ExpectAck(mqtttest.PUBREC, 7)
			c.Send(mqtttest.Packet{Type: mqtttest.PUBREL, ID: 7})
			c.ExpectAck(mqtttest.PUBCOMP, 7)
			c.Subscribe("a/b", 0)
			if got := c.Receive().Payload; got != want[len(want)-1] {
				t.Errorf("%s: the retained message is %q", edit, got)
			}

			c.Unsubscribe("a/b")
		}

		want = append(want, strconv.Itoa(i))
		c.Send(mqtttest.Packet{
			Type:    mqtttest.PUBLISH,
			ID:      7,
			QoS:     2,
			Retain:  true,
			Topic:   "a/b",
			Payload: strconv.Itoa(i),
		})
		c.ExpectAck(mqtttest.PUBREC, 7)
		if i%2 == 1 {
			dir = crashImage(t, dir)
		}

		c.Close()
		b.stop()
	}

	b := serve(t, dir, "--mqtt", anyPort, "--set", smallSegments)
	b.connectMQTT("other", "").Publish(mqtttest.Packet{Topic: "a/b", QoS: 1, Payload: "end"})
	away := b.connectMQTT("away", "")
	for _, payload := range append(want, "end") {
		if got := away.Expect(mqtttest.PUBLISH).Payload; got != payload {
			t.Fatalf("received %q, want %q", got, payload)
		}
	}

	for _, former := range []string{"public/default/one", "public/default/two", "x/y/z"} {
		b.wantResponse("GET /admin/v2/persistent/"+former+"/subscriptions", http.StatusOK, "[]")
	}
}

func TestFileLimitBelowTheBacklogHoldsOnlyItsProducers(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	message := strings.Repeat("x", 1<<20)
	b := serve(t, dir)
	client := b.client()
	newConsumer(t, client, "t", "s").Close()
	publish(t, newProducer(t, client, producerOptions("t")), slices.Repeat([]string{message}, 20)...)
	client.Close()
	b.stop()

	b = serve(t, dir,
		setFlags("storage.quota=4MiB", "storage.file_limit=8MiB", "storage.when_full=fail", fastMaintenance)...)
	client = b.client()
	if _, err := client.CreateProducer(producerOptions("t")); err == nil {
		t.Error("the topic with the backlog accepts a producer")
	}

	commands := newConsumer(t, client, "commands", "s")
	producer := newProducer(t, client, producerOptions("commands"))
	for range 20 {
		publish(t, producer, message[:10<<10])
		receive(t, commands, 1)
	}

	receive(t, newConsumer(t, client, "t", "s"), 20)
	cmdtest.Eventually(t, "the drained topic accepts a producer", func() bool {
		_, err := client.CreateProducer(producerOptions("t"))
		return err == nil
	})
}

func TestSessionKeepsCollectingWhenAuthenticationIsTurnedOn(t *testing.T) {
	t.Chdir(t.TempDir())
	b := serve(t, "data", "--mqtt", anyPort)
	c := b.connectMQTT("away", "")
	c.Subscribe("a/#", 1)
	c.Disconnect()
	b.stop()

	const hash = ":{SHA}W6ph5Mm5Pz8GgiULbPgzG37mj9g=\n"
	cmdtest.WriteFile(t, "users", []byte("sensor"+hash+"panel"+hash))
	cmdtest.WriteFile(t, "acl", []byte("user sensor\ntopic write a/#\nuser panel\ntopic read a/open\n"))
	b = serve(t, "data", setFlags("listen.mqtt="+anyPort, "auth.enabled=true", "auth.authenticate_metrics=false",
		"auth.basic.htpasswd_file=users", "mqtt.acl_file=acl")...)
	login := func(id, user string) *mqtttest.Client {
		return mqtttest.Connect(t, b.address("mqtt"), mqtttest.V5,
			mqtttest.Packet{ClientID: id, UserName: user, Password: "password"})
	}
	sensor := login("sensor", "sensor")
	sensor.Publish(mqtttest.Packet{Topic: "a/secret", QoS: 1, Payload: "denied"})
	sensor.Publish(mqtttest.Packet{Topic: "a/open", QoS: 1, Payload: "queued"})
	cmdtest.Eventually(t, "the messages are routed", func() bool {
		return b.metric("wayside_mqtt_queued_messages") == "2"
	})
	panel := login("away", "panel")
	sensor.Publish(mqtttest.Packet{Topic: "a/secret", QoS: 1, Payload: "denied"})
	sensor.Publish(mqtttest.Packet{Topic: "a/open", QoS: 1, Payload: "live"})

	for _, want := range []string{"queued", "live"} {
		if got := panel.Receive().Payload; got != want {
			t.Fatalf("received %q, want %q", got, want)
		}
	}
}

func TestStatusShowsEditsThatAreNotApplied(t *testing.T) {
	t.Parallel()
	file, _ := securedConfig(t, plainListeners)
	b := start(t, cmdtest.Env(), "serve", "-c", file).ready()
	defer b.stop()

	original, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}

	if r := run(t, "", "status", "-c", file); strings.Contains(r.stdout, "the file has") {
		t.Errorf("without an edit: %s", r.stdout)
	}

	for replacement, want := range map[string]string{
		"log: {format: json, level: debug}": "not applied; run wayside reload",
		"log: {format: text}":               "not applied; restart the broker",
		"log: {format: prose}":              "the file has errors",
	} {
		cmdtest.WriteFile(t, file, []byte(strings.Replace(string(original), "log: {format: json}", replacement, 1)))
		run(t, "", "status", "-c", file).want(t, exit.OK, want, anything)
	}
}
