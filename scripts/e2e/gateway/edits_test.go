package gateway

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"wayside/scripts/e2e/harness"
)

// configTemplate is the configuration. Each variable is a part (see parts) or a value of the site.
const configTemplate = `
edge: {id: gateway}
listen: {$listeners}
tls: {cert_file: $certificate, key_file: $certificate}
auth:
  enabled: true
  superuser_roles: [operator]
  default_permissions: [$defaults]
  anonymous_role: local
  anonymous_loopback_only: true
  basic: {htpasswd_file: $passwd}
storage: {quota: ${quota}MiB, file_limit: ${file_limit}MiB, when_full: $when_full}
namespaces:
  site/local: {deduplication: true}
  site/up: {deduplication: true}
  noise/local: {}
  noise/up: {}
  noise/capped: {$namespace_quota}
mqtt:
  acl_file: "$acl"
  mappings: [{filter: "plant/camera/#", store_qos0: false}, $mappings, $noise_mappings]
kafka: {namespace: site/local}
rules: [$mqtt_rule $rule, $noise_rule]
$uplink
`

// A variant is one way to write a part of the configuration.
type variant struct {
	text     string
	suspends []string // The streams with these names lose their route or downlink.
}

// parts returns the variants of each part that an edit can replace. The broker starts with the first ones.
func (s *site) parts() map[string][]variant {
	texts := func(all ...string) (variants []variant) {
		for _, text := range all {
			variants = append(variants, variant{text: text})
		}

		return variants
	}
	const (
		pulsar  = `{$site_options from: site/up/pulsar, to: $cloud/pulsar}`
		mqtt    = `{$site_options from: "persistent://site/up/mqtt", to: "$cloud/{topic}", compression: lz4}`
		results = `{$site_options from: "site/up/res*", to: "$cloud/res{1}", name: results}`
		noise   = `{filter: "bulk/#", topic: noise/up/bulk}, {filter: "camera/#", topic: noise/capped/frames}, ` +
			`{filter: "archive/#", topic: noise/local/archive}`
	)
	routed := []string{"pulsar-routed", "mqtt-routed", "websocket-rule", meterName}
	const uplink = `url: "$url", $status routes: [$mqtt_routes $result_route $routes, $noise_route], downlinks: [$mqtt_downlink $downlink]`
	withMQTT := append(plantNames(), "mqtt", "mqtt-routed", "mqtt-absent", "new-sessions", "mqtt-downlink", "anonymous",
		"snapshots", meterName)
	withMQTT = append(withMQTT, qos1Names()...)
	all := mqttParts()
	maps.Copy(all, optionParts())
	maps.Copy(all, map[string][]variant{
		"uplink": {
			{text: "uplink: {" + uplink + "}"},
			{text: "uplink: {" + uplink + ", rate_limit: 50MiB}"},
			{suspends: append(plantNames(), routed...)},
		},
		"routes": append(texts(
			`{$site_options from: "site/up/*", to: "$cloud/{topic}"}`,
			`{$site_options from: "site/up/*", to: "$cloud/{1}", name: all, linger: 300ms, compression: zstd}`,
			`{$site_options from: "site/u*/*", to: "$cloud/{topic}", name: results, provenance: full}`,
			pulsar+", "+mqtt+", "+results,
			results+", "+mqtt+", "+pulsar,
		), variant{pulsar + ", " + results, routed[1:2]}, variant{results, routed[:2]}),
		"noise_route": texts(
			`{$noise_options from: "noise/up/*", to: "$cloud/noise-{topic}"}`,
			`{$noise_options from: "noise/up/*", to: "$cloud/noise-{topic}", dead_letter_topic: noise/local/idle}`,
			`{$noise_options from: "noise/up/*", to: "$cloud/moved-{topic}"}`,
			`{$noise_options from: noise/up/bulk, to: $cloud/noise-bulk}`,
			`{$noise_options from: noise/up/results, to: $cloud/noise-results, name: noise.up.any}`,
			``,
		),
		"downlink": append(texts(
			`{from: $cloud/gateway-commands, to: site/local/commands, start: earliest}`,
			`{from: "persistent://$cloud/{edge}-commands", to: site/local/commands, subscription: "wayside.{edge}", start: earliest}`,
		), variant{suspends: []string{"downlink"}}),
		"rule": texts(
			`{name: readings, from: site/local/readings, to: site/up/results, where: value.n >= 0}`,
			`{name: renamed, from: site/local/readings, to: site/up/results, where: value.n >= 0}`,
			`{name: readings, from: "site/local/read*", to: site/up/results, where: value.n > -1}`,
		),
		"noise_rule": texts(
			`{name: raw, from: noise/local/raw, to: noise/up/results, where: key != "ignored"}`,
			`{name: other, from: "noise/local/ra*", to: noise/up/bulk, where: key != "ignored"}`,
			`{name: raw, from: noise/local/unused, to: noise/up/results, where: key != "ignored"}`,
			``,
		),
		"mappings": texts(
			`{filter: "tele/#", topic: site/up/mqtt}`,
			`{filter: "site/#", topic: site/local/devices}, {filter: "tele/+", topic: site/up/mqtt}`,
			`{filter: "tele/pump", topic: site/up/mqtt}, {filter: "site/meter", topic: site/local/devices}`,
		),
		"noise_mappings": texts(noise+`, {filter: "raw/#", topic: noise/local/raw}`, noise,
			`{filter: "raw/#", topic: noise/up/bulk}, `+noise),
		"listeners": {
			{text: s.listenersWithout()},
			{text: s.listenersWithout("mqtt_ws", "mqtt_wss", "kafka_tls", "http_tls")},
			{s.listenersWithout("kafka", "kafka_tls"), []string{"kafka"}},
			{s.listenersWithout("mqtt", "mqtt_tls", "mqtt_ws", "mqtt_wss"), withMQTT},
		},
		"quota": texts(strconv.Itoa(s.quotaMiB), strconv.Itoa(s.quotaMiB*3/4), strconv.Itoa(s.quotaMiB/2)),
		"namespace_quota": texts("quota: 2MiB, when_full: hold", "quota: 1MiB, when_full: hold",
			"quota: 4MiB, when_full: fail", ""),
	})

	return all
}

func (s *site) listenersWithout(off ...string) string {
	var keys []string
	for _, name := range listenerNames() {
		if !slices.Contains(off, name) {
			keys = append(keys, fmt.Sprintf("%s: %q", name, s.listen[name]))
		}
	}

	return strings.Join(keys, ", ")
}

// writeConfig writes the configuration with the variants in s.chosen. The caller holds filesMu, or is the only
// goroutine.
func (s *site) writeConfig() {
	values := map[string]string{
		"certificate": s.certificate, "passwd": s.file("passwd"), "when_full": s.whenFull,
		"file_limit": strconv.Itoa(s.fileLimitMiB),
		"url":        "pulsar://" + s.cloud.link.Addr(), "cloud": s.cloud.namespace, "schema": s.file("reading.avsc"),
	}
	if s.filters {
		values["status"] = "status: {to: $cloud/wayside.status, every: 5s},"
	}

	if s.acl {
		values["acl"] = s.file("acl")
	}

	for part, variants := range s.parts() {
		values[part] = variants[s.chosen[part]].text
	}

	if s.defaults {
		values["defaults"] = "produce, consume"
	}

	if !s.filters || !s.hasMQTT() {
		for part := range mqttParts() {
			values[part] = ""
		}
	}

	text := configTemplate
	for strings.Contains(text, "$") {
		text = os.Expand(text, func(name string) string { return values[name] })
	}

	s.replaceFile("wayside.yaml", text)
}

// drawEdits chooses the operator's steps at random. Half of the seeds have no edits or only reloads, because a restart
// would end a stall before the test detects it.
func drawEdits(rng *rand.Rand, cfg settings) (steps []step) {
	reloads := disturbance{name: "edits by reload", run: func(a *actor) {
		edit(a, []string{
			"routes", "routes", "noise_route", "rule", "noise_rule", "mqtt_rule", "downlink", "mqtt_downlink",
		}, 0)
	}}
	restarts := disturbance{name: "edits by reload and restart", run: func(a *actor) {
		edit(a, append(slices.Sorted(maps.Keys(a.parts())), "routes", "routes"), 3)
	}}
	restores := disturbance{name: "a backup is restored", run: backUpAndRestore}
	for _, d := range pick(rng, nil, []disturbance{reloads}, []disturbance{restarts},
		[]disturbance{restarts, restores}) {
		st := step{disturbance: d, start: time.Duration(10+rng.IntN(70)) * 100 * time.Millisecond, seed: rng.Uint64()}
		st.duration = disturbedFor - st.start
		if d.name != restores.name || cfg.diskMiB == 0 { // a small disk has no room for the backup
			steps = append(steps, st)
		}
	}

	if len(steps) > 0 { // the edits meet a backlog
		steps = append(steps, step{
			disturbance{name: "cloud outage during edits", run: cutLink}, steps[0].start,
			steps[0].duration / 2, rng.Uint64(),
		})
	}

	return steps
}

// edit changes some of the given parts of the configuration every few seconds. On average, one edit in restartEvery is
// applied by a restart and the others by a reload; 0 means only reloads. When the step ends, edit reverts the parts
// that suspend a bystander and keeps the other changes. It also returns to the widest MQTT filter, which must then
// forward the backlogs of all earlier ones.
func edit(a *actor, parts []string, restartEvery int) {
	apply := func(choices map[string]int) {
		a.describe("%v", choices)
		restart := restartEvery > 0 && a.rng.IntN(restartEvery) == 0
		a.applyEdit(choices, restart, pick(a.rng, syscall.SIGTERM, syscall.SIGKILL))
	}
	for pause(a.ctx, time.Duration(a.between(500, 3000))*time.Millisecond) {
		choices := map[string]int{"mqtt_routes": a.rng.IntN(len(mqttParts()["mqtt_routes"]))}
		for range a.between(2, 4) {
			part := pick(a.rng, parts...)
			if len(choices) == 1 {
				part = pick(a.rng, optionNames()...)
			}

			choices[part] = a.rng.IntN(len(a.parts()[part]))
		}

		apply(choices)
	}

	choices := map[string]int{"mqtt_routes": 0}
	for part, variants := range a.parts() {
		if len(variants[a.chosen[part]].suspends) > 0 {
			choices[part] = 0
		}
	}

	apply(choices)
}

// applyEdit chooses variants and applies them. It restarts the broker if restart is set or the edit requires it.
func (s *site) applyEdit(choices map[string]int, restart bool, signal syscall.Signal) {
	s.processMu.RLock()
	s.sampleCounters() // the edit may remove a route or a rule with its counters
	s.processMu.RUnlock()

	var suspended []string
	s.filesMu.Lock()
	wasHigh := s.isPlantHigh()
	hadMQTT := s.hasMQTT()
	maps.Copy(s.chosen, choices)
	if !hadMQTT && s.hasMQTT() { // a reload refuses mqtt keys while the broker has no MQTT listener
		restart = true
		s.restartDue.Store(true)
		defer s.restartDue.Store(false)
	}

	for part, variants := range s.parts() {
		suspended = append(suspended, variants[s.chosen[part]].suspends...)
	}

	for _, st := range s.streams {
		if slices.Contains(suspended, st.name) {
			st.suspend()
		}
	}

	changesPriority := wasHigh != s.isPlantHigh()
	s.writeConfig()
	s.filesMu.Unlock()

	s.wayside("config", "check")
	if !restart {
		var result struct{ Waiting []string }
		s.processMu.RLock()
		s.check(s.admin(http.MethodPost, reloadPath, "", &result))
		s.processMu.RUnlock()
		restart = len(result.Waiting) > 0
	}

	if restart {
		s.restart(signal)
	}

	for _, st := range s.streams {
		if !slices.Contains(suspended, st.name) {
			st.resume()
		}

		if changesPriority {
			st.notePriorityChange()
		}
	}
}

// backUpAndRestore takes a backup of the running broker, and later replaces the data directory with it.
func backUpAndRestore(a *actor) {
	backup := filepath.Join(a.t.TempDir(), "backup.tar")
	sent := map[*stream]int{}
	for _, st := range a.streams {
		sent[st] = st.lastSent()
	}

	for !a.backUp(backup) {
		if !pause(a.ctx, time.Second) {
			return
		}
	}

	pause(a.ctx, time.Duration(a.between(1000, 10_000))*time.Millisecond)
	a.restartWith(pick(a.rng, syscall.SIGTERM, syscall.SIGKILL), func(dir string) {
		a.check(exec.Command(harness.Env(a.t, "WAYSIDE_BINARY"), "restore", backup, "--force", "--only", "data",
			"--data", dir).Run())
		a.restores.Add(1)
		a.restoredAt.Store(time.Now().UnixMilli())

		for _, st := range a.streams {
			st.rollBack(sent[st], a.overflows)
		}
	})
	a.describe("restored")
}

// backUp takes an online backup and reports whether it succeeded. The broker aborts a backup that would block
// publishers.
func (s *site) backUp(to string) bool {
	s.processMu.RLock()
	defer s.processMu.RUnlock()

	out, err := exec.Command(harness.Env(s.t, "WAYSIDE_BINARY"), "backup", to,
		"--data", filepath.Join(s.data, "store")).CombinedOutput()
	if err != nil && !strings.Contains(string(out), "the journal filled up") {
		s.failf("backup: %v: %s", err, out)
	}

	return err == nil
}
