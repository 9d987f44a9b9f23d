package config

import (
	"slices"
	"strings"
	"testing"

	"wayside/cmd/wayside/internal/cmdtest"
	"wayside/cmd/wayside/internal/exit"
)

func TestVariablesOverrideTheFileAndYieldToFlags(t *testing.T) {
	cmdtest.ChdirWithConfig(t,
		"storage: {quota: 2GiB, keep_acked: 1MiB, when_full: fail}\nlisten: {mqtt: ':1883'}\nnamespaces: {a/b: {ttl: 1h}}\n")
	cfg, err := Load("f.yaml", []Override{{"--set", "storage.quota", "4GiB"}}, cmdtest.Env(
		"WAYSIDE_STORAGE_QUOTA", "3GiB", "WAYSIDE_STORAGE_KEEP_ACKED", "2MiB", "WAYSIDE_LISTEN_MQTT", "",
		"WAYSIDE_EDGE_ID", "12",
		"WAYSIDE_NAMESPACES", "{c/d: {ttl: 2h}}", "WAYSIDE_UPLINK_URL", "pulsar://cloud:6650", "WAYSIDE_UPLINK_ROUTES",
		"- from: x\n- from: y",
		"WAYSIDE_UPLINK_AUTH_TOKEN", "s3cret"))
	if err != nil {
		t.Fatal(err)
	}

	var shown strings.Builder
	cfg.Print(&shown)
	text := strings.Join(strings.Fields(shown.String()), " ")
	for _, want := range []string{
		"quota: 4GiB # --set",
		"keep_acked: 2MiB # WAYSIDE_STORAGE_KEEP_ACKED",
		"when_full: fail # f.yaml:1",
		"file_limit: 0 # default",
		`mqtt: "" # WAYSIDE_LISTEN_MQTT`,
		`id: "12" # WAYSIDE_EDGE_ID`,
		`token: "***" # WAYSIDE_UPLINK_AUTH_TOKEN`,
		"} # WAYSIDE_UPLINK_ROUTES",
	} {
		if !strings.Contains(text, want) {
			t.Errorf("the output lacks %q:\n%s", want, &shown)
		}
	}

	if cfg.Uplink.Token != "s3cret" || len(cfg.Uplink.Routes) != 2 || len(cfg.Namespaces) != 1 ||
		strings.Contains(text, "a/b") {
		t.Errorf("token %q, routes %v, namespaces %v", cfg.Uplink.Token, cfg.Uplink.Routes, cfg.Namespaces)
	}
}

func TestErrorsNameTheVariable(t *testing.T) {
	for _, c := range []struct{ name, value, want string }{
		{"WAYSIDE_LOG_LEVEL", "debgu", `log.level: unknown value "debgu", did you mean debug?`},
		{"WAYSIDE_AUTH_ENABLED", "", `auth.enabled: expected true or false, got ""`},
		{
			"WAYSIDE_UPLINK_ROUTES",
			"[{form: x}]",
			"uplink.routes[0].form: unknown setting, did you mean uplink.routes[0].from?",
		},
		{"WAYSIDE_UPLINK_URL", "pulsar://me:s3cret@cloud:6650", "uplink.url: must not contain a user name or password"},
		{"WAYSIDE_LISTEN_PULSAR", "", "listen.pulsar: must be set unless listen.pulsar_tls is set"},
	} {
		_, err := Load("", nil, cmdtest.Env(c.name, c.value))
		cmdtest.WantExitError(t, err, exit.Usage, c.name+": "+c.want)
	}
}

func TestEveryKeyHasItsOwnVariable(t *testing.T) {
	names := []string{EnvConfig, EnvURL, EnvAdminURL, EnvTokenFile, EnvCAFile}
	for _, k := range new(Default()).Keys() {
		if slices.Contains(names, EnvName(k.Path)) {
			t.Errorf("%s of %s is taken", EnvName(k.Path), k.Path)
		}

		names = append(names, EnvName(k.Path))
	}
}

func TestMisspelledVariablesGetASuggestion(t *testing.T) {
	for name, want := range map[string]string{
		"WAYSIDE_STORAGE_QOUTA":        "WAYSIDE_STORAGE_QUOTA",
		"WAYSIDE_STORAGE__QUOTA":       "WAYSIDE_STORAGE_QUOTA",
		"wayside_log_level":            "WAYSIDE_LOG_LEVEL",
		"WAYSIDE_ADMIN_ULR":            "WAYSIDE_ADMIN_URL",
		"WAYSIDE_UPLINK_TOKEN":         "WAYSIDE_UPLINK_AUTH_TOKEN",
		"WAYSIDE_UPLINK_ROUTES_0_FROM": "WAYSIDE_UPLINK_ROUTES",
	} {
		got := EnvWarnings([]string{name + "=s3cret"})
		if !slices.Equal(got, []string{
			"unknown environment variable " + name + " is ignored, did you mean " + want + "?",
		}) {
			t.Errorf("%s: got %q, want a suggestion of %s", name, got, want)
		}
	}
}

func TestReferencedVariableIsNotReportedAsIgnored(t *testing.T) {
	cfg, err := Load("", []Override{{"--set", "uplink.auth.token", "${WAYSIDE_UPLINK_TOKEN}"}},
		cmdtest.Env("WAYSIDE_UPLINK_TOKEN", "x"))
	if cfg.CheckEnvironment([]string{"WAYSIDE_UPLINK_TOKEN=x"}); err != nil || len(cfg.Warnings) > 0 {
		t.Errorf("error %v, warnings %q", err, cfg.Warnings)
	}
}

func TestVariablesOfKubernetesAndOfTheTestsAreIgnoredSilently(t *testing.T) {
	const kubernetes = `PORT PORT_6650_TCP PORT_6650_TCP_ADDR SERVICE_HOST SERVICE_PORT SERVICE_PORT_ADMIN
		MQTT_PORT MQTT_PORT_1883_TCP MQTT_SERVICE_HOST KAFKA_PORT KAFKA_SERVICE_HOST ADMIN_PORT ADMIN_SERVICE_PORT EDGE_PORT `
	const tests = `BINARY CACHE CLOCK CLOUD_DIR CRASH_DIR CRASH_LIFE CRASH_ROUNDS CRASH_SEED DOWN_KILLS FAKECLOCK_BINARY GB HIVEMQ
		JAVA_CLIENT LYING_CUTS MQTT_ADDR MQTT_WS_ADDR NETNS NODE_RED POWER_CUTS POWER_SEED PULSAR PULSAR_ADMIN PULSAR_EDGE PULSAR_KEYS
		PULSAR_LIB PULSAR_RUN PULSAR_SITES PULSAR_TLS PYTHON PYTHON_CLIENT REPS ROT_ALL ROT_MIB ROT_ROUNDS ROT_SEED RUN SEED SMALL_DISK
		STORE TABLE_STEPS TELEGRAF TIME UPLINK_CHILD`
	for name := range strings.FieldsSeq(kubernetes + tests) {
		cfg, err := Load("", nil, cmdtest.Env(envPrefix+name, "x"))
		if cfg.CheckEnvironment([]string{envPrefix + name + "=x"}); err != nil || cfg.fromEnv || len(cfg.Warnings) > 0 {
			t.Errorf("%s%s: error %v, sets a key: %t, warnings %q", envPrefix, name, err, cfg.fromEnv, cfg.Warnings)
		}
	}
}
