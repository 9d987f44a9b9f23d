package config

import (
	"path/filepath"
	"reflect"
	"strings"
	"testing"

	"wayside/cmd/wayside/internal/cmdtest"
	"wayside/cmd/wayside/internal/exit"
	"wayside/edge/component"
	"wayside/edge/frontend/mqtt"
)

func TestMQTTErrorsHavePositions(t *testing.T) {
	const on = "listen: {mqtt: \":1883\"}\n"
	for _, c := range []struct{ name, text, want string }{
		{
			"non-persistent topic",
			"mqtt:\n  topic: non-persistent://a/b/c\n",
			`f.yaml:2:10: mqtt.topic: "non-persistent://a/b/c" is not persistent`,
		},
		{
			"partition",
			"mqtt:\n  topic: t-partition-0\n",
			`f.yaml:2:10: mqtt.topic: "t-partition-0" is named like a partition`,
		},
		{
			"MQTT name as topic",
			"mqtt:\n  mappings:\n    - {filter: a, topic: a/b}\n",
			"f.yaml:3:26: mqtt.mappings[0].topic: invalid topic name",
		},
		{
			"wildcard in the middle",
			"mqtt:\n  mappings:\n    - {filter: a/#/b, topic: t}\n",
			`f.yaml:3:16: mqtt.mappings[0].filter: "a/#/b" is not an MQTT topic filter`,
		},
		{
			"shared filter",
			"mqtt:\n  mappings:\n    - {filter: $share/g/a, topic: t}\n",
			`f.yaml:3:16: mqtt.mappings[0].filter: "$share/g/a" is a shared subscription`,
		},
		{"no filter", "mqtt:\n  mappings:\n    - {topic: t}\n", "f.yaml:3:7: mqtt.mappings[0]: missing filter"},
		{"no topic", "mqtt:\n  mappings:\n    - {filter: a}\n", "f.yaml:3:7: mqtt.mappings[0]: missing topic"},
		{
			"shadowed mapping",
			"mqtt:\n  mappings:\n    - {filter: a/#, topic: t}\n    - {filter: a/+, topic: u}\n",
			`f.yaml:4:7: mqtt.mappings[1]: never applies, because the earlier filter "a/#"`,
		},
		{
			"too many mappings",
			"mqtt:\n  mappings: " + mappingList(17) + "\n",
			"f.yaml:2:13: mqtt.mappings: 17 mappings exceed the maximum of 16",
		},
		{
			"ACL without authentication",
			"mqtt: {acl_file: acl}\n",
			"f.yaml:1:18: mqtt.acl_file: requires auth.enabled: true",
		},
		{
			"queues above the quota",
			on + "mqtt: {queue_quota: 2GiB}\n",
			"f.yaml:2:21: mqtt.queue_quota: 2GiB exceeds storage.quota (1GiB)",
		},
		{
			"retained above the quota",
			on + "mqtt: {retained_quota: 2GiB}\n",
			"f.yaml:2:24: mqtt.retained_quota: 2GiB exceeds storage.quota (1GiB)",
		},
		{
			"TLS without a certificate",
			"listen: {mqtt_wss: \":8084\"}\ntls: {key_file: k}\n",
			"f.yaml:1:20: listen.mqtt_wss: requires tls.cert_file",
		},
		{
			"shared address",
			"listen: {mqtt: \":1883\", mqtt_ws: \":1883\"}\n",
			"f.yaml:1:34: listen.mqtt_ws: :1883 is already used by listen.mqtt",
		},
	} {
		t.Run(c.name, func(t *testing.T) {
			cmdtest.ChdirWithConfig(t, c.text)
			_, err := Load("f.yaml", nil, cmdtest.Env())
			if err == nil {
				t.Fatal("the configuration is accepted")
			}

			if lines := exit.Lines(err); len(lines) != 1 || !strings.HasPrefix(lines[0], c.want) {
				t.Errorf("got %q, want one line that starts with %q", lines, c.want)
			}
		})
	}
}

func TestSettingsOfAnotherBuildDifferOnlyInMeaning(t *testing.T) {
	cmdtest.ChdirWithConfig(t,
		"mqtt: {topic: a/b/c, mappings: [{filter: f, topic: t}], sessions: 7}\nlisten: {http_origins: [http://a]}\n"+
			"namespaces: {a/b: {ttl: 1h}}\n")
	l, err := Load("f.yaml", nil, cmdtest.Env())
	if err != nil {
		t.Fatal(err)
	}

	stored := l.Settings()
	stored["mqtt.topic"] = []string{"persistent://a/b/c"}
	stored["mqtt.mappings"] = []string{"{filter: f, topic: public/default/t}"}
	stored["listen.http_origins"] = []string{`["http://a"]`}
	stored["mqtt.sessions"] = []string{"many"}
	stored.Normalize()
	if got, want := stored.Changes(l.Settings()), []string{"mqtt.sessions: many -> 7"}; !reflect.DeepEqual(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
}

func TestMQTTQuotasFollowTheStorageQuota(t *testing.T) {
	for _, c := range []struct {
		text            string
		queue, retained int64
	}{
		{"storage: {quota: 1GiB}", 128 << 20, 32 << 20},
		{"storage: {quota: 8MiB}", 1 << 20, 2 << 20},
		{"storage: {quota: 64MiB}\nmqtt: {queue_quota: 1MiB, retained_quota: 32MiB}", 1 << 20, 32 << 20},
	} {
		cmdtest.ChdirWithConfig(t, c.text)
		cfg, err := Load("f.yaml", []Override{{"--mqtt", "listen.mqtt", ":1883"}}, cmdtest.Env())
		if err != nil {
			t.Fatal(err)
		}

		if o := mqttOptions(&cfg); o.QueueQuota != c.queue || o.RetainedQuota != c.retained {
			t.Errorf("%q: quotas are %d and %d, want %d and %d",
				c.text, o.QueueQuota, o.RetainedQuota, c.queue, c.retained)
		}
	}
}

func TestPrintedMQTTSectionLoadsUnchanged(t *testing.T) {
	cmdtest.ChdirWithConfig(t,
		"mqtt:\n  mappings:\n    - {filter: \"+/a\", topic: t, store_qos0: false}\n    - {filter: \"#\", topic: a/b/c}\n"+
			"    - {filter: \"camera/#\", store_qos0: false}\n")
	cfg, err := Load("f.yaml", nil, cmdtest.Env())
	if err != nil {
		t.Fatal(err)
	}

	var text strings.Builder
	cfg.Print(&text)
	cmdtest.ChdirWithConfig(t, text.String())
	again, err := Load("f.yaml", nil, cmdtest.Env())
	o := mqttOptions(&again)
	if err != nil || len(o.Mappings) != 2 || o.Mappings[0].StoreQoS0 || len(o.Unstored) != 1 ||
		!reflect.DeepEqual(again.Settings(), cfg.Settings()) {
		t.Errorf("got %+v, %v from:\n%s", o, err, &text)
	}

	cmdtest.ChdirWithConfig(t, strings.Replace(text.String(), "store_qos0: false", "store_qos0: true", 1))
	if again, err = Load("f.yaml", nil, cmdtest.Env()); err != nil {
		t.Fatal(err)
	}

	if _, got, _ := cfg.Reloaded(&again); !reflect.DeepEqual(got, []string{"mqtt.mappings"}) {
		t.Errorf("keys that need a restart: %q, want mqtt.mappings", got)
	}
}

func TestSamplesForwardMQTTMessages(t *testing.T) {
	// fleet.yaml relies on the listeners that wayside init writes.
	withListener := cmdtest.Env("WAYSIDE_LISTEN_MQTT", "127.0.0.1:1883")

	for name, env := range map[string]func(string) (string, bool){"playground": cmdtest.Env(), "fleet": withListener} {
		cfg, err := Load(filepath.Join("..", "..", "..", "..", "configs", name+".yaml"), nil, env)
		if err != nil {
			t.Fatal(err)
		}

		routes := cfg.Site().Routes
		if !cfg.Layout().On || (!routes.Selects("home/plug") && !routes.Forwards(cfg.Layout().Default)) {
			t.Errorf("%s: MQTT is off, or no route selects home/plug", name)
		}
	}
}

func TestFiltersOfRoutesMayOverlapInAnyWay(t *testing.T) {
	routes := `{mqtt: +/+/alarm, priority: high}, {mqtt: home/#, except: [home/+/LWT, +/+/alarm]}, {mqtt: m/b}`
	for i := range 17 {
		routes += ", {mqtt: " + strings.Repeat("a", i+1) + "}"
	}

	cmdtest.ChdirWithConfig(t, "listen: {mqtt: \":1883\"}\nmqtt: {mappings: [{filter: m/#, topic: t}]}\n"+
		"uplink: {url: \"pulsar://cloud\", routes: ["+routes+"]}")
	cfg, err := Load("f.yaml", nil, cmdtest.Env())
	if err != nil {
		t.Fatal(err)
	}

	if cfg.Site().Routes.Forwards(cfg.Layout().Default) {
		t.Error("all MQTT messages count as forwarded")
	}

	for name, want := range map[string]bool{
		"home/a/t":     true,
		"home/a/alarm": true,
		"m/b":          true,
		"home/a/LWT":   false,
		"m/c":          false,
	} {
		if got := cfg.Site().Routes.Selects(name); got != want {
			t.Errorf("%s is selected: %t, want %t", name, got, want)
		}
	}
}

func mqttOptions(cfg *Loaded) mqtt.Options {
	return component.Find[*mqtt.Component](cfg.Components).Options(cfg.Site())
}

func TestErrorsOfTheMQTTKeyGiveAdvice(t *testing.T) {
	const on, up = "listen: {mqtt: \":1883\"}\n", "uplink:\n  url: pulsar://cloud\n  "
	for _, c := range []struct{ text, at, advice string }{
		{up + "routes: [{mqtt: a}]", "3:19: uplink.routes[0].mqtt", "set listen.mqtt"},
		{on + up + "routes: [{from: tele/+/SENSOR}]", "4:12", `write mqtt: "tele/+/SENSOR" instead`},
		{on + up + "routes: [{from: tele/plug}]", "4:12", `write mqtt: "tele/plug" instead`},
		{on + up + "routes: [{mqtt: a, from: b}]", "4:19", "cannot be combined"},
		{on + up + "routes: [{mqtt: tele/*}]", "4:19", "not *"},
		{on + up + "routes: [{mqtt: $SYS/#}]", "4:19", "reserved"},
		{on + up + "routes: [{mqtt: [a, b/#/c]}]", "4:19", "last level"},
		{on + up + "routes: [{mqtt: [a, 1]}]", "4:23", "expected an MQTT topic filter"},
		{on + up + `routes: [{mqtt: "a\0b"}]`, "4:19", "null character"},
		{on + up + "routes: [{mqtt: [a/#, b], except: [b]}]", "4:38", "leaves out every"},
		{on + up + "downlinks: [{from: c, mqtt: []}]", "4:31", "missing value"},
		{
			on + up + "downlinks: [{from: c, mqtt: [a, b]}]\nmqtt: {mappings: [{filter: b, topic: t}]}",
			"4:31",
			"narrow it",
		},
		{on + `rules: [{name: r, mqtt: [a/z, z], to_mqtt: "a/{key}"}]`, "2:", "in a loop"},
		{on + up + "routes: [{mqtt: a/#/b}]", "4:19", "last level"},
		{on + up + "routes: [{mqtt: a/#, except: [a/b, a/#/c]}]", "4:38: uplink.routes[0].except[1]", "last level"},
		{on + up + "routes: [{mqtt: a/+, except: [a/#]}]", "4:33", "leaves out every"},
		{on + up + "routes: [{from: a, except: [a/b]}]", "4:30", "requires mqtt"},
		{on + up + "downlinks: [{from: c, to: cmnd/#}]", "4:15", `write mqtt: "cmnd/#" instead`},
		{on + up + "downlinks: [{from: c, to: t, mqtt: a}]", "4:38", "cannot be combined"},
		{
			on + up + "downlinks: [{from: c, mqtt: a/#}]\nmqtt: {mappings: [{filter: a/b, topic: t}]}",
			"4:31",
			"narrow it",
		},
		{on + "rules: [{name: r, from: a/+/c, to: t}]", "2:25", `write mqtt: "a/+/c" instead`},
		{on + "rules: [{name: r, mqtt: a, to: cmnd/relay}]", "2:32", `write to_mqtt: "cmnd/relay" instead`},
		{on + "rules: [{name: r, mqtt: a/#, to_mqtt: a/b}]", "2:39", "in a loop (r -> r)"},
		{on + "rules: [{name: r, mqtt: a/+/c, key: value.id, to_mqtt: \"a/{key}\"}]", "2:", "in a loop"},
		{on + "rules: [{name: r, mqtt: a, to_mqtt: b}, {name: s, mqtt: b, to_mqtt: a}]", "2:37", "(r -> s -> r)"},
		{on + "rules: [{name: r, mqtt: a, to: mqtt}]", "2:32", "set to_mqtt"},
		{
			"uplink:\n  url: pulsar://cloud\n  downlinks: [{from: commands, to: mqtt}]",
			"3:15",
			"requires an MQTT listener",
		},
		{on + "rules: [{name: r, mqtt: a, to_mqtt: b/#}]", "2:37", "without wildcards"},
		{
			on + "rules: [{name: r, mqtt: a, to_mqtt: b}]\n" + up +
				"routes: [{mqtt: b, to: c}]\n  downlinks: [{from: c, mqtt: a}]",
			"2:9",
			"through the uplink",
		},
	} {
		cmdtest.ChdirWithConfig(t, c.text)
		_, err := Load("f.yaml", nil, cmdtest.Env())
		if err == nil {
			t.Errorf("accepted:\n%s", c.text)
		} else if lines := exit.Lines(err); len(lines) != 1 || !strings.HasPrefix(lines[0], "f.yaml:"+c.at) ||
			!strings.Contains(lines[0], c.advice) {
			t.Errorf("got %q, want one line at %s with %q", lines, c.at, c.advice)
		}
	}
}

const listsAndMaps = `
listen: {mqtt: "127.0.0.1:1883"}
namespaces: {a/b: {quota: 8MiB}}
uplink:
  url: pulsar://cloud:6650
  routes: [{mqtt: "tele/#", to: "acme/{namespace}/{topic}-up"}]
  downlinks: [{from: acme/plant/commands, mqtt: "cmnd/#"}]
`

func TestPrintChangesNothing(t *testing.T) {
	cmdtest.ChdirWithConfig(t, listsAndMaps)
	running, err := Load("f.yaml", nil, cmdtest.Env())
	if err != nil {
		t.Fatal(err)
	}

	before := running.Settings()
	running.Print(new(strings.Builder))
	if changes := before.Changes(running.Settings()); len(changes) > 0 {
		t.Errorf("Print has changed %q", changes)
	}

	file, _ := Load("f.yaml", nil, cmdtest.Env())
	if _, needRestart, err := running.Reloaded(&file); err != nil || len(needRestart) > 0 {
		t.Errorf("a reload of the same file returns %v, and needs a restart for %q", err, needRestart)
	}
}

func TestReloadedConfigurationSharesNothing(t *testing.T) {
	cmdtest.ChdirWithConfig(t, listsAndMaps)
	running, _ := Load("f.yaml", nil, cmdtest.Env())
	file, _ := Load("f.yaml", []Override{{"--set", "uplink.routes", "[{from: a}]"}}, cmdtest.Env())
	before := running.Settings()
	wanted := file.Settings()
	next, _, err := running.Reloaded(&file)
	if err != nil {
		t.Fatal(err)
	}

	next.Uplink.Routes[0].To = "changed"
	next.Uplink.Downlinks[0].To = "changed"
	*next.Namespaces["a/b"].Quota = 1
	next.Namespaces["c/d"] = Namespace{}
	if changes := append(before.Changes(running.Settings()), wanted.Changes(file.Settings())...); len(changes) > 0 {
		t.Errorf("a change of the copy has changed its sources: %q", changes)
	}
}
