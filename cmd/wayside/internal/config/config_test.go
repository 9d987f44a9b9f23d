package config

import (
	"os"
	"path/filepath"
	"reflect"
	"strings"
	"testing"

	"gopkg.in/yaml.v3"

	"wayside/cmd/wayside/internal/cmdtest"
	"wayside/cmd/wayside/internal/exit"
	"wayside/configs"
)

// UX-01: one misspelt option, no start, nothing in the log.
func TestLoadReportsErrorsWithPositions(t *testing.T) {
	for _, c := range []struct{ name, text, want string }{
		{"unknown key", "storage:\n  qouta: 1GiB\n", "f.yaml:2:3: storage.qouta: unknown key, did you mean storage.quota?"},
		{"unknown group", "storrage:\n  quota: 1GiB\n", "f.yaml:1:1: storrage: unknown key, did you mean storage?"},
		{"key without its group", "commit_delay: 1s\n", "f.yaml:1:1: commit_delay: unknown key, did you mean storage.commit_delay?"},
		{"key of another group", "listen:\n  memory: 1GiB\n", "f.yaml:2:3: listen.memory: unknown key, did you mean limits.memory?"},
		{"nothing alike", "zzzzzzzzz: 1\n", "f.yaml:1:1: zzzzzzzzz: unknown key"},
		{"key of a later time", "listen:\n  mqtt: \":1883\"\n", "f.yaml:2:3: listen.mqtt: unknown key"},
		{"TLS without a key", "listen: {pulsar_tls: \":6651\"}\ntls: {cert_file: x}\n", "f.yaml:1:22: listen.pulsar_tls: wants tls.key_file beside it"},
		{"certificate for nobody", "tls: {client_ca_file: x}\n", "f.yaml:1:23: tls.client_ca_file: has no use without listen.pulsar_tls or listen.admin_tls"},
		{"nobody let in", "auth: {enabled: true}\n", "f.yaml:1:17: auth.enabled: lets nobody in: set auth.token, auth.basic, tls.client_ca_file or auth.anonymous_role"},
		{"keys for nothing", "auth: {token: {secret_key_file: x}}\n", "f.yaml:1:33: auth.token.secret_key_file: has no use without auth.enabled: true"},
		{"roles", "auth: {enabled: false, superuser_roles: [admin, 7]}\n", "f.yaml:1:49: auth.superuser_roles[1]: wants a name, has the number 7"},
		{"any token of an issuer", "auth: {enabled: true, token: {jwks_file: x}}\n", "default: auth.token.audience: is needed with a key set, or tokens that are meant for other services would count here"},
		{"keys in the open", "auth: {token: {jwks_url: http://issuer}}\n", "f.yaml:1:26: auth.token.jwks_url: has to be https://, unless the issuer is on this machine"},
		{"namespace without tenant", "namespaces: {line: {}}\n", "f.yaml:1:14: namespaces.line: is not TENANT/NAMESPACE, of letters, digits and '_-=:.'"},
		{"never full", "namespaces: {a/b: {when_full: fail}}\n", "f.yaml:1:14: namespaces.a/b.when_full: wants quota beside it"},
		{"no door", "listen: {pulsar: \"\"}\n", "f.yaml:1:18: listen.pulsar: is empty, and so is listen.pulsar_tls: no client could connect"},
		{"two doors in one place", "listen: {pulsar: \":8443\", admin_tls: \":8443\"}\ntls: {cert_file: x, key_file: x}\n", "f.yaml:1:38: listen.admin_tls: :8443 is the address of listen.pulsar too"},
		{"repeated key", "log:\n  level: info\n  level: warn\n", "f.yaml:3:3: log.level: is repeated, first in line 2"},
		{"repeated group", "log: {level: info}\nstorage: {}\nlog: {format: json}\n", "f.yaml:3:1: log: is repeated, first in line 1"},
		{"number for text", "edge:\n  id: 12\n", "f.yaml:2:7: edge.id: wants a name, has the number 12"},
		{"text for switch", "topics:\n  auto_create: yes\n", "f.yaml:2:16: topics.auto_create: wants true or false, has the text yes"},
		{"text for number", "limits:\n  connections: \"10\"\n", "f.yaml:2:16: limits.connections: wants a whole number, has the text 10"},
		{"fraction", "limits:\n  connections: 1.5\n", "f.yaml:2:16: limits.connections: wants a whole number, has the number 1.5"},
		{"odd number", "limits:\n  connections: 0x10\n", "f.yaml:2:16: limits.connections: \"0x10\" is not a whole number"},
		{"list for text", "storage:\n  path: [a]\n", "f.yaml:2:9: storage.path: wants a directory, has a list"},
		{"group for size", "storage:\n  quota: {a: 1}\n", "f.yaml:2:10: storage.quota: wants a size such as 512KiB, 32MiB or 2GB, has a group of keys"},
		{"text for group", "storage: big\n", "f.yaml:1:10: storage: wants a group of keys, has the text big"},
		{"list at the top", "- a\n", "f.yaml:1:1: wants a group of keys, has a list"},
		{"no value", "storage:\n  path:\n", "f.yaml:2:8: storage.path: has no value, remove the line or write one: wants a directory"},
		{"unit's case", "storage:\n  quota: 10mb\n", "f.yaml:2:10: storage.quota: \"10mb\" has no known unit, did you mean MB or MiB?"},
		{"unknown unit", "storage:\n  quota: 10 parsecs\n", "f.yaml:2:10: storage.quota: \"10 parsecs\" is not a size such as 512KiB, 32MiB or 2GB"},
		{"no number", "storage:\n  quota: MiB\n", "f.yaml:2:10: storage.quota: \"MiB\" is not a size such as 512KiB, 32MiB or 2GB"},
		{"negative size", "storage:\n  quota: -1MiB\n", "f.yaml:2:10: storage.quota: \"-1MiB\" is not a size such as 512KiB, 32MiB or 2GB"},
		{"duration without unit", "storage:\n  commit_delay: 5\n", "f.yaml:2:17: storage.commit_delay: \"5\" is not a duration such as 500ms, 90s, 36h or 7d"},
		{"duration's case", "storage:\n  commit_delay: 5S\n", "f.yaml:2:17: storage.commit_delay: \"5S\" has no known unit, did you mean s?"},
		{"too small", "limits:\n  memory: 1MiB\n", "f.yaml:2:11: limits.memory: 1MiB is too small, at least 16MiB"},
		{"too large", "storage:\n  commit_delay: 1m\n", "f.yaml:2:17: storage.commit_delay: 1m is too large, at most 10s"},
		{"larger than a number holds", "storage:\n  quota: 99999999999TiB\n", "f.yaml:2:10: storage.quota: 99999999999 is too large"},
		{"out of range", "limits:\n  connections: 0\n", "f.yaml:2:16: limits.connections: 0 is too small, at least 1"},
		{"choice", "storage:\n  when_full: drop_oldest\n", "f.yaml:2:14: storage.when_full: \"drop_oldest\" is not known, did you mean drop-oldest?"},
		{"choice, nothing alike", "log:\n  level: verbose-at-most\n", "f.yaml:2:10: log.level: \"verbose-at-most\" is not one of debug, info, warn, error"},
		{"address", "listen:\n  pulsar: 6650\n", "f.yaml:2:11: listen.pulsar: wants HOST:PORT or :PORT, has the number 6650"},
		{"address without port", "listen:\n  pulsar: localhost\n", "f.yaml:2:11: listen.pulsar: \"localhost\" is not HOST:PORT or :PORT"},
		{"port out of range", "listen:\n  admin: \":99999\"\n", "f.yaml:2:10: listen.admin: \":99999\" has no port between 0 and 65535"},
		{"the same address twice", "listen:\n  admin: \"127.0.0.1:6650\"\n", "f.yaml:2:10: listen.admin: 127.0.0.1:6650 is the address of listen.pulsar too"},
		{"advertised", "listen:\n  advertised: http://me\n", "f.yaml:2:15: listen.advertised: \"http://me\" is not a URL such as pulsar://HOST:PORT"},
		{"edge id", "edge: {id: a/b}\n", "f.yaml:1:12: edge.id: \"a/b\" has other characters than letters, digits and '_-=:.': take the others out"},
		{"uplink scheme", "uplink: {url: \"http://c:1\", routes: [{from: a, to: b}]}\n", "f.yaml:1:15: uplink.url: \"http://c:1\" is not a URL such as pulsar://HOST:PORT or pulsar+ssl://HOST:PORT"},
		{"password in the URL", "uplink: {url: \"pulsar://me:pw@c:1\", routes: [{from: a, to: b}]}\n", "f.yaml:1:15: uplink.url: holds a name or password, which have no place in it"},
		{"routes to nowhere", "uplink:\n  routes: [{from: a, to: b}]\n", "f.yaml:2:11: uplink.routes: leads nowhere, set uplink.url (\"\" keeps the routes at rest)"},
		{"nothing to forward", "uplink:\n  url: pulsar://c:1\n", "f.yaml:2:8: uplink.url: is set, but uplink.routes names nothing to forward, and uplink.downlinks nothing to fetch"},
		{"route's key", "uplink:\n  url: pulsar://c:1\n  routes:\n    - {from: a, too: b}\n", "f.yaml:4:17: uplink.routes[0].too: unknown key, did you mean uplink.routes[0].to?"},
		{"placeholder", "uplink:\n  url: pulsar://c:1\n  routes:\n    - {from: a, to: \"{edje}\"}\n", "f.yaml:4:7: uplink.routes[0]: route a: to: \"{edje}\": unknown placeholder {edje}: there are {edge}, {tenant}, {namespace}, {topic} and {1}, {2} …"},
		{"two routes of one name", "uplink:\n  url: pulsar://c:1\n  routes:\n    - {from: a, to: b}\n    - {from: a, to: c}\n", "f.yaml:4:5: uplink.routes: route a: there are two of this name, give each its own"},
		{"loop", "uplink:\n  url: pulsar://localhost:6650\n  routes:\n    - {from: \"a*\", to: \"a-{topic}\"}\n", "f.yaml:4:5: uplink.routes: route aany: writes to this very broker, where route aany forwards a*: a loop"},
		{"route without source", "uplink:\n  url: pulsar://c:1\n  routes:\n    - to: a\n", "f.yaml:4:7: uplink.routes[0]: lacks from, the topic or pattern to forward"},
		{"route without subscription", "uplink:\n  url: pulsar://c:1\n  routes:\n    - {from: a, to: b, forward: acknowledged}\n", "f.yaml:4:7: uplink.routes[0]: lacks subscription, the local one whose acknowledgements are meant"},
		{"route with subscription", "uplink:\n  url: pulsar://c:1\n  routes:\n    - {from: a, to: b, subscription: c}\n", "f.yaml:4:7: uplink.routes[0].subscription: goes with forward: acknowledged only"},
		{"route as text", "uplink:\n  url: pulsar://c:1\n  routes: [a]\n", "f.yaml:3:12: uplink.routes[0]: wants a group of keys, has the text a"},
		{"routes as group", "uplink:\n  url: pulsar://c:1\n  routes: {from: a}\n", "f.yaml:3:11: uplink.routes: wants a list of routes, has a group of keys"},
		{"secret written out", "uplink: {auth: {token: abc}}\n", "f.yaml:1:24: uplink.auth.token: is a secret, write ${NAME} and put it into the environment, or use a file"},
		{"secret not there", "uplink: {auth: {token: \"${NONE}\"}}\n", "f.yaml:1:24: uplink.auth.token: NONE is not set in the environment"},
		{"environment elsewhere", "edge: {id: \"${TOKEN}\"}\n", "f.yaml:1:12: edge.id: ${TOKEN}: only secrets are taken from the environment"},
		{"token twice", "uplink: {url: \"\", auth: {token: \"${TOKEN}\", token_file: x}}\n", "f.yaml:1:33: uplink.auth.token: and uplink.auth.token_file are both set, keep one"},
		{"two ways", "uplink:\n  url: \"\"\n  auth:\n    token_file: x\n    oauth2: {issuer: \"https://i\", key_file: y}\n", "f.yaml:5:22: uplink.auth.oauth2.issuer: and uplink.auth.token_file are both set, keep one"},
		{"half a pair", "uplink: {url: \"\", auth: {tls: {cert_file: x}}}\n", "f.yaml:1:43: uplink.auth.tls.cert_file: wants uplink.auth.tls.key_file beside it"},
		{"the other half", "uplink: {url: \"\", auth: {tls: {key_file: x}}}\n", "f.yaml:1:42: uplink.auth.tls.key_file: wants uplink.auth.tls.cert_file beside it"},
		{"user without password", "uplink: {url: \"\", auth: {basic: {user: x}}}\n", "f.yaml:1:40: uplink.auth.basic.user: wants uplink.auth.basic.password_file beside it"},
		{"password without user", "uplink: {url: \"\", auth: {basic: {password_file: x}}}\n", "f.yaml:1:49: uplink.auth.basic.password_file: wants uplink.auth.basic.user beside it"},
		{"password written out", "uplink: {url: \"\", auth: {basic: {user: x, password: abc}}}\n", "f.yaml:1:53: uplink.auth.basic.password: is a secret, write ${NAME} and put it into the environment, or use a file"},
		{"password twice", "uplink: {url: \"\", auth: {basic: {user: x, password: \"${TOKEN}\", password_file: x}}}\n", "f.yaml:1:53: uplink.auth.basic.password: and uplink.auth.basic.password_file are both set, keep one"},
		{"issuer without key", "uplink: {url: \"\", auth: {oauth2: {issuer: \"https://i\"}}}\n", "f.yaml:1:43: uplink.auth.oauth2.issuer: wants uplink.auth.oauth2.key_file beside it"},
		{"issuer with a secret", "uplink: {url: \"\", auth: {oauth2: {issuer: \"https://a:b@i\", key_file: x}}}\n", "f.yaml:1:43: uplink.auth.oauth2.issuer: is not a URL such as https://HOST/PATH, without a name or password in it"},
		{"certificate without TLS", "uplink:\n  url: pulsar://c:1\n  auth: {tls: {cert_file: x, key_file: y}}\n  routes: [{from: a, to: b}]\n", "f.yaml:3:27: uplink.auth.tls.cert_file: has no use with pulsar://c:1, which is not pulsar+ssl://"},
		{"server with a port", "uplink: {url: \"\", tls: {server_name: \"a:1\"}}\n", "f.yaml:1:38: uplink.tls.server_name: \"a:1\" is not a host's name alone"},
		{"trust without TLS", "uplink:\n  url: pulsar://c:1\n  tls: {ca_file: x}\n  routes: [{from: a, to: b}]\n", "f.yaml:3:18: uplink.tls.ca_file: has no use with pulsar://c:1, which is not pulsar+ssl://"},
		{"file limit under quota", "storage:\n  quota: 1GiB\n  file_limit: 1MiB\n", "f.yaml:3:15: storage.file_limit: 1MiB is less than storage.quota, 1GiB"},
		{"file limit against the default", "storage:\n  file_limit: 1MiB\n", "f.yaml:2:15: storage.file_limit: 1MiB is less than storage.quota, 1GiB"},
		{"batches too large for the memory", "uplink:\n  batch:\n    size: 256KiB\n", "default: limits.memory: 32MiB is too little for uplink.batch, which needs 120MiB"},
		{"batches too long for the memory", "uplink:\n  batch:\n    messages: 1000\n", "default: limits.memory: 32MiB is too little for uplink.batch, which needs 141MiB"},
		{"messages too large for the memory", "limits:\n  memory: 16MiB\n", "default: limits.message_size: 5MiB is more than a quarter of limits.memory, 16MiB"},
		{"anchor", "log:\n  level: &l info\n  format: json\n", "f.yaml:2:10: log.level: has an anchor or alias, write the value out"},
		{"two documents", "log: {level: info}\n---\nlog: {level: warn}\n", "f.yaml:2:1: a second document begins here, one is all that is read"},
		{"tabs", "log:\n\tlevel: info\n\tformat: json\n", "f.yaml:2:1: a tab, indent with spaces\nf.yaml:3:1: a tab, indent with spaces"},
		{"no YAML", "log: {level: info\n", "f.yaml:1:1: is not YAML: did not find expected ',' or '}'"},
		{
			"all in one go", "storage:\n  qouta: 1GiB\n  quota: 1\n  path: 7\nlog: {level: loud}\n",
			"f.yaml:2:3: storage.qouta: unknown key, did you mean storage.quota?\n" +
				"f.yaml:3:10: storage.quota: 1 is too small, at least 1MiB\n" +
				"f.yaml:4:9: storage.path: wants a directory, has the number 7\n" +
				"f.yaml:5:14: log.level: \"loud\" is not one of debug, info, warn, error",
		},
	} {
		t.Run(c.name, func(t *testing.T) {
			cmdtest.ChdirWithConfig(t, c.text)
			_, err := Load("f.yaml", nil, cmdtest.Env("TOKEN", "s3cret"))
			cmdtest.WantExitError(t, err, exit.Usage, c.want)
		})
	}
}

// UX-03: the file is not read, and the broker runs on without it.
func TestLoadRejectsUnusableFiles(t *testing.T) {
	cmdtest.ChdirWithConfig(t, "# nothing but a comment\n")
	if err := os.Mkdir("folder", 0o700); err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile("huge.yaml", make([]byte, maxConfigFile+1), 0o600); err != nil {
		t.Fatal(err)
	}
	for name, want := range map[string]string{
		"f.yaml":    "configuration file is empty: f.yaml: write at least one key, or leave -c away to run on the defaults",
		"none.yaml": "cannot open the configuration: none.yaml: there is no such file",
		"folder":    "cannot read the configuration: folder: is a directory",
		"huge.yaml": "configuration file is too large: huge.yaml: at most 1MiB",
	} {
		_, err := Load(name, nil, cmdtest.Env())
		cmdtest.WantExitError(t, err, exit.Usage, want)
	}
}

func TestOverrideErrors(t *testing.T) {
	for _, c := range []struct{ flag, path, value, want string }{
		{"--set", "storage.qouta", "1GiB", "--set: storage.qouta: unknown key, did you mean storage.quota?"},
		{"--set", "storage", "1", "--set: storage: is a group, name one of its keys"},
		{"--set", "storage.quota", "10mb", "--set: storage.quota: \"10mb\" has no known unit, did you mean MB or MiB?"},
		{"--listen", "listen.pulsar", "6650", "--listen: listen.pulsar: \"6650\" is not HOST:PORT or :PORT"},
		{"--set", "uplink.routes", "[", "--set: uplink.routes: wants a list of routes, written as YAML"},
		{"--set", "uplink.routes", "[{form: a}]", "--set: uplink.routes[0].form: unknown key, did you mean uplink.routes[0].from?"},
		{"--set", "uplink.auth.token", "abc", "--set: uplink.auth.token: is a secret, write ${NAME} and put it into the environment, or use a file"},
	} {
		_, err := Load("", []Override{{c.flag, c.path, c.value}}, cmdtest.Env())
		cmdtest.WantExitError(t, err, exit.Usage, c.want)
	}
}

// Flags beat the file, the file beats the defaults, and each value knows its origin.
func TestConfigPrecedence(t *testing.T) {
	cmdtest.ChdirWithConfig(t, "storage:\n  quota: 2GiB\n  keep_acked: 0\nlog:\n  level: warn\nuplink:\n  url: pulsar://cloud:6650\n  auth: {token: \"${TOKEN}\"}\n"+
		"  routes:\n    - {from: a, to: \"x-{edge}\"}\n    - {from: b, to: y, forward: acknowledged, subscription: archive, compression: zstd}\n")
	s, err := Load("f.yaml", []Override{{"--set", "storage.quota", "3GiB"}, {"--data", "storage.path", "12"}}, cmdtest.Env("TOKEN", "s3cret"))
	if err != nil {
		t.Fatal(err)
	}
	want := Default()
	want.Storage.Quota, want.Storage.KeepAcked, want.Storage.Path = 3<<30, 0, "12"
	want.Log.Level = "warn"
	want.Uplink.URL, want.Uplink.Token = "pulsar://cloud:6650", "s3cret"
	want.Uplink.Routes = []Route{
		{From: "a", To: "x-{edge}", Forward: "stored", Compression: "none", Provenance: "id", Order: "fifo", DeadLetterTopic: "{tenant}/{namespace}/wayside.dlq"},
		{From: "b", To: "y", Forward: "acknowledged", Subscription: "archive", Compression: "zstd", Provenance: "id", Order: "fifo", DeadLetterTopic: "{tenant}/{namespace}/wayside.dlq"},
	}
	if !reflect.DeepEqual(s.Config, want) {
		t.Errorf("got %+v\nwant %+v", s.Config, want)
	}
	for path, from := range map[string]string{
		"storage.quota": "--set", "storage.path": "--data", "log.level": "f.yaml:5:10", "log.format": "default", "uplink.routes[1]": "f.yaml:11:7",
	} {
		if got := s.origin(path).String(); got != from {
			t.Errorf("origin of %s is %s, want %s", path, got, from)
		}
	}
}

// An explicit empty URL switches the uplink off and keeps its routes.
func TestEmptyUplinkURLKeepsRoutes(t *testing.T) {
	cmdtest.ChdirWithConfig(t, "uplink:\n  url: pulsar://cloud:6650\n  routes: [{from: a, to: b}]\n")
	s, err := Load("f.yaml", []Override{{"--set", "uplink.url", ""}}, cmdtest.Env())
	if err != nil {
		t.Fatal(err)
	}
	if s.Uplink.URL != "" || len(s.Uplink.Routes) != 1 {
		t.Errorf("url %q with %d routes", s.Uplink.URL, len(s.Uplink.Routes))
	}
}

// The embedded file states every key, in order, with a comment, and with the default's value.
func TestDefaultFileMatchesDefaults(t *testing.T) {
	cmdtest.ChdirWithConfig(t, configs.Default())
	s, err := Load("f.yaml", nil, cmdtest.Env())
	if err != nil {
		t.Fatal(err)
	}
	if want := Default(); s.Edge != want.Edge || s.Storage != want.Storage || !reflect.DeepEqual(s.Listen, want.Listen) || s.Limits != want.Limits ||
		s.Topics != want.Topics || s.Log != want.Log || len(s.Uplink.Routes)+len(s.Uplink.Downlinks) != 0 || s.Uplink.URL != "" {
		t.Errorf("the file says %+v\ndefaults are %+v", s.Config, want)
	}
	var document yaml.Node
	if err := yaml.Unmarshal([]byte(configs.Default()), &document); err != nil {
		t.Fatal(err)
	}
	for _, k := range allFields() {
		comment := cmdtest.YAMLComment(document.Content[0], strings.Split(k.path, "."))
		if comment == "" {
			t.Errorf("%s has no comment in configs/wayside.yaml", k.path)
		}
		if k.get != nil {
			continue
		}
		members := map[string][]string{"uplink.routes": pathsOf(routeFields()), "uplink.downlinks": pathsOf(downlinkFields()), "namespaces": pathsOf(namespaceFields())}
		for _, member := range members[k.path] {
			if !strings.Contains(comment, "  "+member+" ") {
				t.Errorf("the comment of %s does not explain %s", k.path, member)
			}
		}
	}
}

func pathsOf[T any](keys []field[T]) (paths []string) {
	for _, k := range keys {
		paths = append(paths, k.path)
	}
	return paths
}

func TestShippedConfigsLoad(t *testing.T) {
	for _, name := range []string{"wayside", "playground", "gateway", "conformance"} {
		if _, err := Load(filepath.Join("..", "..", "..", "..", "configs", name+".yaml"), nil, cmdtest.Env()); err != nil {
			t.Errorf("%s: %v", name, err.(*exit.Error).Lines)
		}
	}
}

func TestSuggest(t *testing.T) {
	known := []string{"quota", "path", "when_full", "commit_delay"}
	for name, want := range map[string]string{
		"quota": "quota", "Quota": "quota", "qouta": "quota", "quotas": "quota", "pth": "path", "whenfull": "when_full", "commit-delay": "commit_delay",
		"x": "", "": "", "everything": "",
	} {
		if got := Suggest(name, known); got != want {
			t.Errorf("nearest(%q) = %q, want %q", name, got, want)
		}
	}
}

func TestFormerKeysSuggestTheirNewNames(t *testing.T) {
	for old, current := range renamedKeys {
		prefix, o := "", Override{"--set", old, "x"}
		if !strings.Contains(old, ".") {
			prefix, o = "uplink.routes[0].", Override{"--set", "uplink.routes", "[{" + old + ": x}]"}
		}
		_, err := Load("", []Override{o}, cmdtest.Env())
		cmdtest.WantExitError(t, err, exit.Usage, "--set: "+prefix+old+": unknown key, did you mean "+prefix+current+"?")
	}
}

// Downlinks are read as strictly as routes, with the place of each mistake.
func TestDownlinkConfig(t *testing.T) {
	cmdtest.ChdirWithConfig(t, "edge: {id: e1}\nuplink:\n  url: pulsar://cloud:6650\n  downlinks:\n    - {from: a}\n    - {from: x/y/b, to: \"n/s/{edge}-{topic}\", subscription: mine, start: earliest}\n")
	s, err := Load("f.yaml", nil, cmdtest.Env())
	if err != nil {
		t.Fatal(err.(*exit.Error).Lines)
	}
	want := []Downlink{
		{From: "a", To: "{tenant}/{namespace}/{topic}", Subscription: "wayside.{edge}", Start: "latest"},
		{From: "x/y/b", To: "n/s/{edge}-{topic}", Subscription: "mine", Start: "earliest"},
	}
	if !reflect.DeepEqual(s.Uplink.Downlinks, want) || s.origin("uplink.downlinks[1]").String() != "f.yaml:6:7" {
		t.Errorf("%+v at %v", s.Uplink.Downlinks, s.origin("uplink.downlinks[1]"))
	}
	other := s.Config
	other.Uplink.Downlinks = want[:1]
	if got := changedKeys(&s.Config, &other); !reflect.DeepEqual(got, []string{"uplink.downlinks"}) {
		t.Errorf("changed: %v", got)
	}
	for text, wrong := range map[string]string{
		"{to: b}":                "uplink.downlinks[0]: lacks from",
		"{form: a}":              "uplink.downlinks[0].form: unknown key, did you mean uplink.downlinks[0].from?",
		"{from: \"a*\"}":         "one topic, no pattern",
		"{from: a, to: \"{1}\"}": "uplink.downlinks[0]: downlink a: to:",
		"{from: a, start: now}":  "uplink.downlinks[0].start:",
		"{from: a}, {from: a}":   "uplink.downlinks: downlink a: there are two",
	} {
		_, err := Load("", []Override{{"--set", "uplink.url", "pulsar://c:1"}, {"--set", "uplink.downlinks", "[" + text + "]"}}, cmdtest.Env())
		f, ok := err.(*exit.Error)
		if !ok || !strings.Contains(strings.Join(f.Lines, "\n"), wrong) {
			t.Errorf("%s: %v", text, err)
		}
	}
	_, err = Load("", []Override{{"--set", "uplink.downlinks", "[{from: a}]"}}, cmdtest.Env())
	cmdtest.WantExitError(t, err, exit.Usage, "--set: uplink.downlinks: come from nowhere, set uplink.url (\"\" keeps them at rest)")
	_, err = Load("", []Override{{"--set", "uplink.url", "pulsar://c:1"}, {"--set", "uplink.routes", "[{from: \"*\"}]"}, {"--set", "uplink.downlinks", "[{from: a}]"}}, cmdtest.Env())
	if f, ok := err.(*exit.Error); !ok || !strings.Contains(strings.Join(f.Lines, "\n"), "a loop") {
		t.Errorf("both ways: %v", err)
	}
}

func TestSelfAddresses(t *testing.T) {
	var c Config
	for listen, want := range map[string]string{
		"127.0.0.1:6650": "localhost:6650", ":7000": "127.0.0.1:7000", "0.0.0.0:6650": "localhost:6650", "10.1.2.3:6650": "10.1.2.3:6650",
	} {
		c.Listen.Pulsar, c.Listen.Advertised = listen, "broker.plant"
		got := " " + strings.Join(selfAddresses(&c), " ") + " "
		port := listen[strings.LastIndex(listen, ":"):]
		for _, each := range []string{want, "broker.plant" + port} {
			if !strings.Contains(got, " "+each+" ") {
				t.Errorf("%s is not known as %s:%s", listen, each, got)
			}
		}
		if listen == "10.1.2.3:6650" && strings.Contains(got, "localhost") {
			t.Errorf("%s counts as localhost", listen)
		}
	}
}

func TestAdvertisedAddressGetsAPort(t *testing.T) {
	for text, want := range map[string]string{
		"": "", "pump": "pump:7000", "pump:1": "pump:1", "pulsar://pump": "pulsar://pump", "::1": "[::1]:7000", "[::1]": "[::1]:7000", "[::1]:5": "[::1]:5",
	} {
		if err := checkAdvertised(text); err != nil {
			t.Errorf("%q is refused: %v", text, err)
		}
		if got := WithPort(text, 7000); got != want {
			t.Errorf("%q becomes %q, want %q", text, got, want)
		}
	}
	for _, text := range []string{"a b", "pump:x", "http://pump", "me@pump", "pulsar://pump/topic"} {
		if checkAdvertised(text) == nil {
			t.Errorf("%q is taken", text)
		}
	}
}
