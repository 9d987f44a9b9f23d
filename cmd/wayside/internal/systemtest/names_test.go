package systemtest

import (
	"fmt"
	"net/http"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"wayside/cmd/wayside/internal/cmdtest"
	"wayside/cmd/wayside/internal/exit"
	"wayside/edge/frontend/mqtt/mqtttest"
)

// serveMQTTSite starts a broker that stores home/attic/# and all other MQTT names in different topics.
func serveMQTTSite(t *testing.T, settings ...string) *testBroker {
	t.Helper()
	return serve(t, t.TempDir(), setFlags(append(settings, "listen.mqtt="+anyPort,
		`mqtt.mappings=[{filter: "home/attic/#", topic: attic}]`)...)...)
}

// pulsarCommand runs a command that uses the Pulsar protocol.
func (b *testBroker) pulsarCommand(args string) result {
	b.t.Helper()
	return run(b.t, "", append(strings.Fields(args), "--url", b.url)...)
}

// wantSorted checks the lines of standard output, whatever their order.
func (r result) wantSorted(t *testing.T, lines ...string) {
	t.Helper()
	got := slices.Sorted(slices.Values(strings.Split(strings.TrimSpace(r.stdout), "\n")))
	if r.code != exit.OK || !slices.Equal(got, lines) {
		t.Errorf("got %+v, want %q", r, lines)
	}
}

func TestCommandsReadMQTTNames(t *testing.T) {
	t.Parallel()
	b := serveMQTTSite(t)
	c := b.connectMQTT("sensors", "")

	for i, name := range []string{"garage/door", "home/boiler/temperature", "home/attic/fan", "hall"} {
		c.Publish(mqtttest.Packet{Topic: name, Payload: fmt.Sprint("v", i), QoS: 1})
	}

	b.pulsarCommand("pub busy/sensor -m x -n 500").want(t, exit.OK, "500 confirmed", "")

	for range 210 { // A peek without a name examines only 200 entries.
		c.Publish(mqtttest.Packet{Topic: "busy/sensor", Payload: "x"})
	}

	c.Publish(mqtttest.Packet{Topic: "busy/sensor", Payload: "x", QoS: 1})

	b.pulsarCommand("sub home/# --from earliest -n 2").wantSorted(t, "home/attic/fan v2", "home/boiler/temperature v1")
	b.pulsarCommand("consume garage/door mqtt:hall --from earliest -n 2").wantSorted(t, "v0", "v3")
	b.pulsarCommand("consume home/boiler/temperature --from earliest -n 1").want(t, exit.OK, "v1\n", "")
	b.pulsarCommand("consume home/boiler/temperature -s s").want(t, exit.Usage, "",
		"a subscription receives every message")
	b.pulsarCommand("consume $SYS/#").want(t, exit.Failure, "", "stores no MQTT messages with this name")

	for _, verb := range []string{"peek", "keys"} {
		one := b.command("topics " + verb + " home/boiler/temperature")
		all := b.command("topics " + verb + " home/#")
		one.want(t, exit.OK, "v1\n", "")
		all.want(t, exit.OK, "v2\n", "")
		if strings.Count(one.stdout, "\n") != 2 || strings.Count(all.stdout, "\n") != 3 {
			t.Errorf("%s shows other names:\n%s%s", verb, one.stdout, all.stdout)
		}
	}

	if res := b.command("topics peek busy/+ -n 20"); strings.Count(res.stdout, "busy/sensor") != 20 {
		t.Errorf("%+v", res)
	}

	b.command("mqtt topics home/# -n 1").want(t, exit.OK, "v2\n1 more; pass a filter", "")
	b.command("mqtt topics --search BOILER -n 0").want(t, exit.OK, "no        no     v1\n", "")
	b.command("mqtt topics a/#/b").want(t, exit.Failure, "", "filter")
	b.command("topics peek no/such").want(t, exit.OK, "no recent stored message matches", "")
	b.command("topics peek hall").want(t, exit.Failure, "", "for an MQTT name, write mqtt:hall")
	b.command("topics stats home/attic/#").want(t, exit.OK, "public/default/attic", "showing a whole topic")
	b.command("topics stats home/#").want(t, exit.Usage, "", "stored in attic, mqtt")
	b.command("subscriptions list mqtt:garage/door").want(t, exit.OK, "wayside.mqtt", "showing a whole topic")
	b.command("topics list").want(t, exit.OK,
		"Topics that store MQTT messages: attic, mqtt; see wayside mqtt topics\n", "")
}

func TestProduceReachesMQTTSubscribers(t *testing.T) {
	t.Parallel()
	b := serveMQTTSite(t)
	plug := b.connectMQTT("plug", "")
	plug.Subscribe("#", 0)

	for _, name := range []string{"cmnd/plug/POWER", "home/attic/fan/set", "mqtt:hall"} {
		b.pulsarCommand("produce "+name+" -m on").want(t, exit.OK, "1 confirmed", anything)
		if p := plug.Receive(); p.Topic != strings.TrimPrefix(name, "mqtt:") || p.Payload != "on" {
			t.Errorf("%s arrives as %+v", name, p)
		}
	}

	b.command("clients refusals --json").want(t, exit.OK, `"total":0`, "")
	b.command("topics peek attic").want(t, exit.OK, "home/attic/fan/set", "")
	b.pulsarCommand("produce a/b -k c -m on").want(t, exit.Usage, "", "the name is the message key")
	b.pulsarCommand("produce mode/now -m eco --retain").want(t, exit.OK, "1 confirmed", "")
	plug.Receive()
	late := b.connectMQTT("late", "")
	late.Subscribe("#", 0)
	if p := late.Receive(); p.Topic != "mode/now" || !p.Retain {
		t.Errorf("the retained message is %+v", p)
	}
}

func TestCommandsNeverChangeMoreThanTheMQTTName(t *testing.T) {
	t.Parallel()
	b := serveMQTTSite(t)
	newConsumer(t, b.client(), "attic", "s").Close()

	for _, args := range []string{
		"topics delete home/attic/fan --force -y",
		"topics delete home/attic/# --force -y",
		"subscriptions delete home/attic/fan s -y",
		"subscriptions reset home/attic s latest -y",
		"permissions grant r consume --topic home/attic/fan",
	} {
		b.command(args).want(t, exit.Usage, "", "are stored in attic, together with")
	}

	b.wantResponse("GET /admin/v2/persistent/public/default/attic/subscriptions", http.StatusOK, `"s"`)
}

func TestThreeLevelsAreATopicIfTheNamespaceExists(t *testing.T) {
	t.Parallel()
	b := serveMQTTSite(t, "topics.auto_create_namespaces=true")
	b.pulsarCommand("produce plant/line/t -m mqtt").want(t, exit.OK, "1 confirmed", "taken as an MQTT name")
	b.pulsarCommand("consume plant/line/t --from earliest -n 1").want(t, exit.OK, "mqtt\n", "")
	b.pulsarCommand("produce persistent://plant/line/t -m topic").want(t, exit.OK, "1 confirmed", "")
	b.pulsarCommand("produce plant/line/t -m again").want(t, exit.OK, "1 confirmed", "")
	b.pulsarCommand("consume plant/line/t --from earliest -n 1").want(t, exit.OK, "topic\n", "")
	b.command("topics peek plant/line/t").want(t, exit.OK, "again\n", "")
	b.command("topics peek mqtt:plant/line/t").want(t, exit.OK, "mqtt\n", "")
	p := start(t, cmdtest.Env(), "consume", "plant/line/other", "--url", b.url)
	cmdtest.Eventually(t, "consume gives a hint", func() bool {
		return strings.Contains(p.stderr(), "write mqtt:plant/line/other")
	})
}

// A broker without MQTT stands for the cloud, where the MQTT name is only the key.
func TestMQTTNamesWithoutAnMQTTListener(t *testing.T) {
	t.Parallel()
	b := serve(t, t.TempDir())
	b.pulsarCommand("produce site -k cmnd/plug/POWER -m on").want(t, exit.OK, "1 confirmed", "")
	b.pulsarCommand("consume # site --from earliest -n 1").want(t, exit.OK, "cmnd/plug/POWER on\n", "")

	for _, args := range []string{"consume home/#", "produce a/b -m x"} {
		b.pulsarCommand(args).want(t, exit.Failure, "", "in a cloud topic, the MQTT name is the key")
	}

	b.pulsarCommand("consume home/boiler/temperature").want(t, exit.Failure, "", "that its namespace exists")
}

func TestUsersWhoCannotReadTheStatusUseMQTTNames(t *testing.T) {
	t.Parallel()
	key := filepath.Join(t.TempDir(), "key")
	cmdtest.WriteFile(t, key, []byte(strings.Repeat("k", 32)))
	b := serveMQTTSite(t, "auth.enabled=true", "auth.anonymous_role=guest", "auth.token.secret_key_file="+key,
		"auth.superuser_roles=[root]")
	b.pulsarCommand("produce cmnd/plug/POWER -m on").want(t, exit.Failure, "", "the role lacks permission")
	token := filepath.Join(t.TempDir(), "token")
	cmdtest.WriteFile(t, token, []byte(run(t, "", "token", "create", "root", "--key", key).stdout))
	b.command("permissions grant guest produce,consume --topic mqtt --token-file "+token).want(t, exit.OK, anything, "")
	b.pulsarCommand("produce cmnd/plug/POWER -m on").want(t, exit.OK, "1 confirmed", "taken as an MQTT name")
	b.pulsarCommand("consume cmnd/# --from earliest -n 1").want(t, exit.OK, "cmnd/plug/POWER on\n", "")
	b.command("topics peek mqtt").want(t, exit.OK, "cmnd/plug/POWER", "")
	b.command("topics peek cmnd/#").want(t, exit.Failure, "", "other users can use wayside consume")
	b.command("topics peek cmnd/plug/POWER").want(t, exit.Failure, "", "write mqtt:cmnd/plug/POWER")
}

func TestTraceSelectsMQTTPacketsByFilter(t *testing.T) {
	t.Parallel()
	b := serveMQTTSite(t)
	p := start(t, cmdtest.Env(), "trace", "--topic", "home/#", "-n", "1", "--admin", b.admin)
	p.waitFor("the trace", func() bool { return len(p.lines) > 0 })
	c := b.connectMQTT("sensors", "")
	c.Publish(mqtttest.Packet{Topic: "garage/door", QoS: 1})
	c.Publish(mqtttest.Packet{Topic: "home/boiler/temperature", QoS: 1})
	if code := p.wait(); code != exit.OK || !strings.Contains(p.stdout.String(), "home/boiler/temperature") {
		t.Errorf("exit %d: %s", code, &p.stdout)
	}
}
