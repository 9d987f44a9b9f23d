package config

import (
	"testing"

	"wayside/cmd/wayside/internal/cmdtest"
)

// FuzzConfig reads any text as a configuration: it is taken, or each problem has a text and a place.
func FuzzConfig(f *testing.F) {
	defaults := DefaultConfig()
	for _, k := range configKeys() {
		if k.get != nil {
			f.Add(k.path + ": " + plain(k.tags, k.get(&defaults)))
		}
	}
	f.Add("uplink:\n  url: pulsar+ssl://a:1,b:2\n  routes:\n  - {from: a/*/c*, to: \"{edge}-{1}\", forward: acknowledged, subscription: s}\n")
	f.Add("uplink: {url: \"pulsar://a\", downlinks: [{from: a, to: b}], schedule: 22:00-06:00, auth: {token: \"${T}\"}}")
	f.Add("namespaces: {a/b: {ttl: 1d, quota: 1MB, when_full: fail, retention: 1h}}")
	f.Add("auth: {enabled: true, token: {jwks_url: \"https://a/k\", audience: e}}")
	f.Add("a: &x [*x]\n\tb: !!seq |\n c\n---\n")
	f.Fuzz(func(t *testing.T, text string) {
		s := Settings{Config: DefaultConfig(), origins: map[string]place{}}
		r := &reader{source: "f.yaml", env: cmdtest.Environment("T", "secret"), origins: s.origins}
		if r.readText(&s.Config, []byte(text)) == nil && len(r.problems) == 0 {
			r.problems = s.check()
			s.FixedPolicies()
		}
		for _, p := range r.problems {
			if p.text == "" || p.at.source == "" {
				t.Errorf("%q", p)
			}
		}
	})
}
