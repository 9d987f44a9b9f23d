package soak

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/apache/pulsar-client-go/pulsar"

	rulesapi "wayside/edge/rules/api"
	"wayside/scripts/e2e/harness"
)

// Each of these rules reads the topics in-*.
const (
	filterRule   = `{name: filter, from: "in-*", to: filtered, where: value.v >= 990, select: '{id: value.id, c: round(value.v / 1.8, 1)}'}`
	deadbandRule = `{name: deadband, from: "in-*", to: changes, key: value.id, max_keys: 10000, deadband: {of: value.v, change: 5}}`
	windowRule   = `{name: window, from: "in-*", to: windows, key: value.id, max_keys: 10000, window: {every: 1h, of: {v: value.v}}}`
	textRule     = `{name: text, from: "in-*", to: texts, select: '{fields: split(upper(text), ","), all: value, again: string(value)}'}`
)

func startRules(t *testing.T, rules ...string) *flood {
	return startFlood(t, harness.Set("rules=["+strings.Join(rules, ", ")+"]")...)
}

// publishAll publishes n messages on each of the given number of topics at once.
func (f *flood) publishAll(topics, n int, o pulsar.ProducerOptions, payload func(topic, i int) string) {
	f.t.Helper()
	client := f.Client()
	defer client.Close()

	harness.Must(f.t, concurrently(topics, func(topic int) error {
		o := o
		o.Topic = numbered("in-", topic)
		o.SendTimeout = -1
		p, err := client.CreateProducer(o)
		if err != nil {
			return err
		}

		for i := range n { // a failure shows as a missing input
			p.SendAsync(f.t.Context(), &pulsar.ProducerMessage{Payload: []byte(payload(topic, i))}, nil)
		}

		return p.FlushWithCtx(f.t.Context())
	}))
}

func (f *flood) rules() []rulesapi.Rule {
	var status struct {
		Sections struct{ Rules []rulesapi.Rule }
	}
	f.GetJSON(f.t, harness.StatusPath, &status)

	return status.Sections.Rules
}

// awaitRules waits until each rule has read n messages, and returns the status of the rules.
func (f *flood) awaitRules(n int) []rulesapi.Rule {
	f.t.Helper()
	var rules []rulesapi.Rule
	for missing, last := int64(-1), int64(-1); missing != 0; last = missing {
		harness.Eventually(f.t, fmt.Sprintf("the rules advance from %+v", rules), func() bool {
			time.Sleep(100 * time.Millisecond) // the requests must not distort the CPU time
			rules = f.rules()
			missing = 0
			for _, r := range rules {
				missing += int64(n) - r.In
			}

			return missing != last
		})
	}

	return rules
}

// Rules stay within allowedMiB with a million distinct keys, and with the payloads that
// are the most expensive to decode. The broker restarts within the limit on the same data.
func TestBuiltMemoryOfRules(t *testing.T) {
	if !harness.Full() {
		t.Skip("runs with WAYSIDE_RUN=full")
	}

	finish := func(f *flood, messages int) {
		for _, r := range f.awaitRules(messages) {
			f.t.Logf("%s: %d in, %d out, %d rejected, %d keys, %d evictions",
				r.Name, r.In, r.Out, r.Rejected, r.Keys, r.Evictions)
		}

		f.t.Logf("peak %.1f MiB", f.peakMiB())
		f.checkMemory("under load")
		f.Kill()
		f.start()
		f.publishAll(1, 1, pulsar.ProducerOptions{}, func(int, int) string { return `{"id":"last","v":1}` })
		harness.Eventually(f.t, "the rules have no backlog", func() bool {
			return !slices.ContainsFunc(f.rules(), func(r rulesapi.Rule) bool { return r.In == 0 || r.Backlog > 0 })
		})
		f.checkMemory("after a kill")
		f.Stop()
	}
	for name, rule := range map[string]string{"deadband": deadbandRule, "window": windowRule} {
		t.Run("a million keys in a "+name, func(t *testing.T) {
			const topics, each = 2, 500_000
			f := startRules(t, rule)
			f.publishAll(topics, each, pulsar.ProducerOptions{}, func(topic, i int) string {
				return fmt.Sprintf(`{"id":"%0*d","v":1}`, 10+topic*240, i) // short and long keys
			})
			finish(f, topics*each)
		})
	}

	t.Run("hostile payloads", func(t *testing.T) {
		const topics, rounds = 8, 10
		payloads := hostilePayloads()
		f := startRules(t, filterRule, deadbandRule, windowRule, textRule)
		for _, o := range []pulsar.ProducerOptions{
			{DisableBatching: true},
			{CompressionType: pulsar.ZSTD, BatchingMaxSize: 4 << 20},
		} {
			f.publishAll(topics, rounds*len(payloads), o, func(_, i int) string { return payloads[i%len(payloads)] })
		}

		finish(f, 2*topics*rounds*len(payloads))
	})
}

func hostilePayloads() []string {
	const room = 64<<10 - 100 // within the largest payload that a rule evaluates
	reading := func(more string) string { return `{"id":"a","v":999,"more":` + more + "}" }
	list := func(element string) string {
		return reading("[" + strings.Repeat(element+",", room/(len(element)+1)) + "0]")
	}

	return []string{
		list("0"), list("{}"), list("[]"), list(`{"":0}`), list("1e308"), list(`""`),
		reading(jsonObject(6000)),
		reading(strings.Repeat("[", 9000) + strings.Repeat("]", 9000)),
		reading(strings.Repeat(`{"":`, 9000) + "0" + strings.Repeat("}", 9000)),
		reading(`"` + strings.Repeat("\xff", room) + `"`),
		reading(`"` + strings.Repeat(",", room) + `"`),
		`{"id":"a","v":1` + strings.Repeat("0", room) + "}",
		`{"id":"` + strings.Repeat("k", room) + `","v":1}`,
		`{"id":"a","v":1.7e308}`,
		strings.Repeat("[", room),
		reading(`"` + strings.Repeat("x", 2<<20) + `"`),
		"",
	}
}

// The test reports how many small messages the broker stores and passes through one rule in a second
// of its CPU time.
func TestBuiltRuleRate(t *testing.T) {
	if !harness.Full() {
		t.Skip("runs with WAYSIDE_RUN=full")
	}

	for _, c := range []struct {
		name  string
		rules []string
	}{{"no rule", nil}, {"filter", []string{filterRule}}, {"window", []string{windowRule}}} {
		for _, batched := range []bool{true, false} {
			t.Run(fmt.Sprintf("%s/batched=%v", c.name, batched), func(t *testing.T) {
				const messages = 300_000
				f := startRules(t, c.rules...)
				before := cpuSeconds(t, f.PID)
				f.publishAll(1, messages, pulsar.ProducerOptions{DisableBatching: !batched}, func(_, i int) string {
					return fmt.Sprintf(`{"id":"sensor-%d","v":%d,"unit":"kPa"}`, i%100, i%1000)
				})
				f.awaitRules(messages)
				t.Logf("%.0f messages per CPU second", messages/(cpuSeconds(t, f.PID)-before))
			})
		}
	}
}
