//go:build !lean

package systemtest

import (
	"encoding/json"
	"fmt"
	"regexp"
	"strings"
	"syscall"
	"testing"

	"wayside/cmd/wayside/internal/cmdtest"
	"wayside/cmd/wayside/internal/exit"
	rulesapi "wayside/edge/rules/api"
)

// exampleRules are the examples of docs/guides/rules.md.
const exampleRules = `rules:
  - name: hot
    from: boilers
    to: alarms
    where: value.f > 190
    key: value.id
    select: '{c: round((value.f - 32) / 1.8, 1)}'
  - name: level
    from: tanks
    to: tank-changes
    key: value.id
    deadband: {of: value.cm, change: 5, heartbeat: 15m}
  - name: power
    from: meters
    to: power-1m
    key: value.id
    window: {every: 1m, of: {w: value.volts * value.amps}}
    select: '{t: value.start, n: value.count, avg: value.w.avg, max: value.w.max}'
`

func TestRulesTestPrintsTheDocumentedExamples(t *testing.T) {
	t.Parallel()
	file := configFile(t, exampleRules)
	for _, c := range []struct {
		name, in, out string
		code          int
	}{
		{"hot", `0 {"id":"a","f":180}
1 {"id":"a","f":203.5}
2 {"id":"b"}
3 oops
`, `1 a {"c":95.3}
2 rejected: where: invalid operation: <nil> > float64 (1:9)
3 rejected: not JSON
`, exit.Failure},
		{"level", `0 {"id":"a","cm":100}
10 {"id":"a","cm":103}
20 {"id":"b","cm":103}
30 {"id":"a","cm":105}
40 {"id":"a","cm":101}
930 {"id":"a","cm":104}
`, `0 a {"id":"a","cm":100}
20 b {"id":"b","cm":103}
30 a {"id":"a","cm":105}
930 a {"id":"a","cm":104}
`, exit.OK},
		{"power", `10 {"id":"a","volts":230,"amps":1}
20 {"id":"b","volts":230,"amps":4}
50 {"id":"a","volts":230,"amps":2}
61 {"id":"a","volts":220,"amps":1}
`, `61 a {"avg":345,"max":460,"n":2,"t":0}
65 b {"avg":920,"max":920,"n":1,"t":0}
125 a {"avg":220,"max":220,"n":1,"t":60000}
`, exit.OK},
	} {
		if got := run(t, c.in, "rules", "test", c.name, "-c", file); got.code != c.code || got.stdout != c.out {
			t.Errorf("%s: exit %d with\n%s%s\nwant exit %d with\n%s",
				c.name, got.code, got.stdout, got.stderr, c.code, c.out)
		}
	}
}

func TestRulesTestShowsRawAndRetainedResults(t *testing.T) {
	t.Parallel()
	file := configFile(t,
		`rules: [{name: r, from: a, to: b, deadband: {of: value < 55}, select: 'value < 55 ? "on" : "off"', raw: true, retain: true}]`)
	run(t, "0 50\n1 51\n2 60\n", "rules", "test", "r", "-c", file).want(t, exit.OK,
		"0 - on (retained)\n2 - off (retained)\n", "")
}

func TestRulesTestReadsTheMetadataOfJSONInput(t *testing.T) {
	t.Parallel()
	file := configFile(t,
		`rules: [{name: r, from: a, to: b, select: '[topic, properties.unit, arrival, event_time, text]'}]`)
	in := `{"topic":"t","key":"k","properties":{"unit":"C"},"published":"1970-01-01T00:00:01.25Z","event":"1970-01-01T00:00:00.5Z","payload_base64":"aGk="}`
	run(t, in, "rules", "test", "r", "-c", file, "--json").want(t, exit.OK, `1.25 k ["t","C",1250,500,"hi"]`+"\n", "")
}

func TestRulesTestExplainsWrongUsage(t *testing.T) {
	t.Parallel()
	file := configFile(t, exampleRules)
	run(t, "", "rules", "test", "powr", "-c", file).want(t, exit.Usage, "", "did you mean power?")
	run(t, "\n{}\n", "rules", "test", "hot", "-c", file).want(t, exit.Usage, "", "line 2: expected SECONDS PAYLOAD")
	run(t, "NaN {}\n", "rules", "test", "hot", "-c", file).want(t, exit.Usage, "", "line 1: expected SECONDS PAYLOAD")
	run(t, "{}\n", "rules", "test", "hot", "-c", file, "--json").want(t, exit.Usage, "",
		"line 1: expected a line of wayside consume --json")
}

func listRules(t *testing.T, b *testBroker) (all []rulesapi.Rule) {
	t.Helper()
	err := json.Unmarshal([]byte(run(t, "", "rules", "list", "--json", "--admin", b.admin).stdout), &all)
	if err != nil {
		t.Fatal(err)
	}

	return all
}

func TestRulesAppearInStatusHealthAndMetrics(t *testing.T) {
	t.Parallel()
	b := serve(t, t.TempDir(), "-c", configFile(t, exampleRules))
	run(t, `{"id":"a","f":180}`+"\noops\n"+`{"id":"a","f":203.5}`+"\n", "produce", "boilers", "--url", b.url).want(t,
		exit.OK, "3 confirmed", "")
	run(t, "", "consume", "alarms", "--url", b.url, "--from", "earliest", "-n", "1", "--keys").want(t, exit.OK,
		`a {"c":95.3}`, anything)
	run(t, "", "consume", "wayside.rejected", "--url", b.url, "--from", "earliest", "-n", "1").want(t,
		exit.OK, "oops", anything)
	cmdtest.Eventually(t, "the rule's counters", func() bool {
		hot := listRules(t, b)[0]
		return hot.In == 3 && hot.Out == 1 && hot.Rejected == 1
	})
	status := run(t, "", "status", "--all", "--admin", b.admin)
	for _, want := range []string{"rule_rejected: 1 message", "rules    3 rules", "hot: last rejection: not JSON"} {
		status.want(t, exit.OK, want, "")
	}

	b.wantResponse("GET /metrics", 200, `wayside_rule_rejected_total{cluster="standalone",rule="hot"} 1`)
	var s struct{ Sections struct{ Rules []any } }
	err := json.Unmarshal([]byte(run(t, "", "status", "--json", "--admin", b.admin).stdout), &s)
	if err != nil || len(s.Sections.Rules) != 3 {
		t.Errorf("status has the rules %+v: %v", s.Sections.Rules, err)
	}

	run(t, "", "subscriptions", "list", "boilers", "--admin", b.admin).want(t, exit.OK, "system", "")
	b.stop()
}

func TestSubscriptionsListShowsNoBacklogForProcessedMessages(t *testing.T) {
	t.Parallel()
	b := serve(t, t.TempDir(), "-c", configFile(t, "rules: [{name: copy, from: mqtt, to: copies}]\n"),
		"--mqtt", "127.0.0.1:0")
	publishBatch(t, b.client(), "mqtt", "1", "2", "3")
	drained := regexp.MustCompile(`system \((MQTT|rules)\) +0 `)
	cmdtest.Eventually(t, "no backlog", func() bool {
		return len(drained.FindAllString(b.command("subscriptions list mqtt").stdout, -1)) == 2
	})
}

func TestInvalidReloadChangesNeitherRulesNorAnythingElse(t *testing.T) {
	t.Parallel()
	file := configFile(t, "")
	write := func(level, routes, rules string) {
		cmdtest.WriteFile(t, file,
			fmt.Appendf(nil, "log: {level: %s}\nuplink: {url: \"pulsar://127.0.0.1:1\", routes: [%s]}\nrules: [%s]\n",
				level, routes, rules))
	}
	write("info", "{from: x}", "")
	b := serve(t, t.TempDir(), "-c", file)
	write("info", "{from: x}", "{name: first, from: a, to: b}")
	run(t, "", "reload", "--admin", b.admin).want(t, exit.OK, "reloaded", "")
	_, before := b.get("/admin/v2/wayside/config")

	write("debug", "{from: y}", "{name: second, from: a, to: b, where: 'valeu.x'}")
	b.signals <- syscall.SIGHUP
	p := fmt.Sprint(b.waitLog("failed to reload the configuration")["problem"])
	if !strings.HasPrefix(p, file+":3:48: rules[0].where: ") {
		t.Errorf("problem %s", p)
	}

	write("debug", "{name: y, from: y}, {name: y, from: z}", "{name: second, from: a, to: b}")
	run(t, "", "reload", "--admin", b.admin).want(t, exit.Usage, "", "duplicate name")

	if _, after := b.get("/admin/v2/wayside/config"); after != before || !strings.Contains(after, "name: first") {
		t.Errorf("the configuration changed from\n%s\nto\n%s", before, after)
	}

	all := listRules(t, b)
	if len(all) != 1 || all[0].Name != "first" || strings.Count(b.stderr(), "configuration changed") != 1 {
		t.Errorf("rules %+v, log:\n%s", all, b.stderr())
	}

	run(t, "", "produce", "a", "--url", b.url, "-m", "1").want(t, exit.OK, "1 confirmed", "")
	run(t, "", "consume", "b", "--url", b.url, "--from", "earliest", "-n", "1").want(t, exit.OK, "1\n", anything)
	b.stop()
}

func TestRemovedRuleWithRefusedOutputStaysInHealthUntilItIsDiscarded(t *testing.T) {
	t.Parallel()
	file := configFile(t, "rules: [{name: lost, from: a, to: no/such/topic}]")
	b := serve(t, t.TempDir(), "-c", file)
	run(t, "", "produce", "a", "--url", b.url, "-m", "1").want(t, exit.OK, "1 confirmed", "")
	cmdtest.Eventually(t, "the rule to fail", func() bool { return listRules(t, b)[0].State == rulesapi.Failing })
	cmdtest.WriteFile(t, file, []byte("rules: []"))
	run(t, "", "reload", "--admin", b.admin).want(t, exit.OK, "reloaded", "")
	run(t, "", "status", "--all", "--admin", b.admin).want(t, exit.Failure,
		"rule_failing: rule lost is failing and retries: it was removed", "degraded")
	cmdtest.Eventually(t, "the deletion, which a retry of the rule can disturb", func() bool {
		run(t, "", "subscriptions", "delete", "a", "wayside.rule.lost", "--force", "--yes", "--admin", b.admin)
		run(t, "", "reload", "--admin", b.admin) // ends the rule's backoff
		return len(listRules(t, b)) == 0
	})
	b.stop()
}

func TestReloadAndItsPreviewPrintTheChanges(t *testing.T) {
	const rules = "rules: [{name: a, from: a, to: b}, {name: c, from: c, to: d}, {name: e, from: e, to: f}]\n"
	cmdtest.ChdirWithConfig(t, rules)
	env := cmdtest.Env("TOKEN", secretMarker)
	b := start(t, env, serveArgs("data", "-c", "f.yaml")...).ready()
	reload := func() result { return run(t, "", "reload", "--admin", b.admin) }
	preview := func() result {
		return run(t, "", "config", "check", "-c", "f.yaml", "--data", "data", "--against-running", "--admin", b.admin)
	}
	preview().want(t, exit.OK, "f.yaml: ok\nnothing would change\n", "")
	reload().want(t, exit.OK, "f.yaml: reloaded\nnothing changed\n", "")

	writeConfig(t,
		"rules: [{name: a, from: a, to: x}, {name: g, from: g, to: h}, {name: e, from: e, to: f}]\nlog: {level: debug}\n"+
			"uplink: {auth: {token: '${TOKEN}'}}\nlimits: {connections: 7}\n")
	const applied = `:
  rules: changed {name: a, ..., to: b} -> {name: a, ..., to: x}
  rules: added {name: g, from: g, to: h}
  rules: removed {name: c, from: c, to: d}
  log.level: info -> debug
`
	const waiting = `restart required to apply: limits.connections, uplink.auth.token
  limits.connections: 2200 -> 7
  uplink.auth.token: changed
`
	for _, step := range []struct {
		run   func() result
		title string
	}{{preview, "a reload would change"}, {reload, "changed"}} {
		got := step.run()
		got.want(t, exit.OK, step.title+applied, "")
		got.want(t, exit.OK, waiting, "")
	}

	b.waitLog("configuration changed", "change", "log.level: info -> debug")
	reload().want(t, exit.OK, "f.yaml: reloaded\n"+waiting, "")
	wantNoSecret(t, b.stderr())
}
