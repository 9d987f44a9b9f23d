package systemtest

import (
	"reflect"
	"strings"
	"testing"

	"wayside/cmd/wayside/internal/cmdtest"
	"wayside/cmd/wayside/internal/config"
	"wayside/cmd/wayside/internal/exit"
)

func TestConfigCommands(t *testing.T) {
	run(t, "", "config", "check").want(t, exit.OK, "built-in defaults: ok\n", "")
	if res := run(t, "", "config", "default"); res.stdout != config.DefaultFile() || res.code != exit.OK {
		t.Errorf("exit %d, %q", res.code, res.stdout)
	}

	cmdtest.ChdirWithConfig(t,
		"storage: {quota: 2GiB}\nuplink:\n  url: pulsar+ssl://cloud:6651\n  auth: {token: \"${TOKEN}\"}\n  routes:\n    - {from: \"a/b/*\", to: \"{edge}\", compression: lz4}\n")
	res := runWithEnv(t, cmdtest.Env("TOKEN", "s3cret"), "", "config", "show", "-c", "f.yaml", "--listen", ":7000")
	res.want(t, exit.OK, anything, "")

	for _, line := range []string{
		"storage:\n",
		"  quota: 2GiB                              # f.yaml:1\n",
		"  file_limit: 0                            # default\n",
		"  pulsar: :7000                            # --listen\n",
		"    token: \"***\"                           # f.yaml:4\n",
		"  routes:\n    - {from: a/b/*, except: [], to: \"{edge}\", forward: stored, compression: lz4, provenance: id, priority: normal, linger: 0s, dead_letter_topic: \"{tenant}/{namespace}/wayside.dlq\", apply_ttl: false, rate_limit: 0} # f.yaml:6\n",
	} {
		if !strings.Contains(res.stdout, line) {
			t.Errorf("lacks %q:\n%s", line, res.stdout)
		}
	}

	if strings.Contains(res.stdout, "s3cret") {
		t.Error("the output contains the secret")
	}
}

// The output of config show loads as the same configuration.
func TestShownConfigReadsBack(t *testing.T) {
	output := run(t, "", "config", "show", "--set", "uplink.url=pulsar://c:1",
		"--set", "uplink.routes=[{from: 'x*', to: 'y-{1}'}]").stdout
	cmdtest.ChdirWithConfig(t, output)
	run(t, "", "config", "check", "-c", "f.yaml").want(t, exit.OK, "f.yaml: ok\n", "")
	again := run(t, "", "config", "show", "-c", "f.yaml").stdout
	strip := func(s string) string {
		var lines []string
		for line := range strings.Lines(s) {
			text, _, _ := strings.Cut(line, "#")
			lines = append(lines, strings.TrimRight(text, " \n"))
		}

		return strings.Join(lines, "\n")
	}
	if strip(again) != strip(output) {
		t.Errorf("read back as\n%s\nwas\n%s", again, output)
	}
}

// Policies set in the file cannot be changed through the API. Other policies are stored as usual.
func TestConfiguredNamespacePoliciesAreReadOnly(t *testing.T) {
	const ns = " /admin/v2/namespaces/plant/line"
	cmdtest.ChdirWithConfig(t,
		"namespaces:\n  plant/line: {ttl: 1h, retention: 90s, quota: 1KiB, when_full: fail}\n  plant/bare:\n")
	b := serve(t, "data", "-c", "f.yaml")
	b.wantResponse("GET /admin/v2/namespaces/plant", 200, `["plant/bare","plant/line"]`)
	b.wantResponse("GET"+ns+"/retention", 200, `{"retentionTimeInMinutes":2,"retentionSizeInMB":-1}`)
	b.wantResponse("GET"+ns+"/backlogQuotaMap", 200, "producer_exception")
	b.wantResponse("POST"+ns+"/messageTTL 60", 405, "The ttl of plant/line is set in the configuration file")
	b.wantResponse("DELETE"+ns+"/retention", 405, "configuration file")
	b.wantResponse("DELETE /admin/v2/namespaces/plant/bare", 405, "configuration file")
	b.wantResponse("POST"+ns+"/messageTTL 3600", 204, "")
	b.wantResponse("POST"+ns+"/deduplication true", 204, "")
	b.wantResponse("GET"+ns+"/messageTTL", 200, "3600")
	b.stop()
	b = serve(t, "data")
	b.wantResponse("GET"+ns+"/deduplication", 200, "true")
	if _, ttl := b.get(ns[1:] + "/messageTTL"); ttl != "" {
		t.Errorf("TTL = %s after its removal from the file, want none", ttl)
	}

	b.wantResponse("POST"+ns+"/messageTTL 77", 204, "")
	b.stop()
	b = serve(t, "data", "-c", "f.yaml")
	b.wantResponse("DELETE"+ns+"/deduplication", 204, "")
	b.stop()
	serve(t, "data").wantResponse("GET"+ns+"/messageTTL", 200, "77") // the file only shadowed the stored value

	cmdtest.WriteFile(t, "shown.yaml", []byte(run(t, "", "config", "show", "-c", "f.yaml").stdout))
	written, _ := config.Load("f.yaml", nil, cmdtest.Env())
	output, err := config.Load("shown.yaml", nil, cmdtest.Env())
	if err != nil || !reflect.DeepEqual(output.Namespaces, written.Namespaces) {
		t.Errorf("shown as %+v, %v", output.Namespaces, err)
	}
}
