package config

import (
	"testing"

	"wayside/cmd/wayside/internal/cmdtest"
)

// FuzzConfig checks that any input either loads or yields errors with a message and a position.
func FuzzConfig(f *testing.F) {
	for _, k := range new(Default()).Keys() {
		f.Add(k.Path + ": " + format(k.Value))
	}

	f.Add(
		"uplink:\n  url: pulsar+ssl://a:1,b:2\n  routes:\n  - {from: a/*/c*, to: \"{edge}-{1}\", forward: acknowledged, subscription: s}\n")
	f.Add(
		"uplink: {url: \"pulsar://a\", downlinks: [{from: a, to: b}], schedule: 22:00-06:00, auth: {token: \"${T}\"}}")
	f.Add(
		"rules:\n- {name: a, from: \"*\", to: x/y/z, where: 'value.a >', window: {every: 1m, of: {n: value.n}}}\n- name: b\n  select: |\n    é +\n")
	f.Add("namespaces: {a/b: {ttl: 1d, quota: 1MB, when_full: fail, retention: 1h}}")
	f.Add("auth: {enabled: true, token: {jwks_url: \"https://a/k\", audience: e}}")
	f.Add("a: &x [*x]\n\tb: !!seq |\n c\n---\n")
	f.Fuzz(func(t *testing.T, text string) {
		cfg := Loaded{Config: Default(), origins: map[string]origin{}}
		d := &decoder{source: "f.yaml", env: cmdtest.Env("T", "secret"), origins: cfg.origins}
		if isEmpty := d.readText(&cfg.Config, text); !isEmpty && len(d.errs) == 0 {
			d.errs = cfg.locate(cfg.validate())
			cfg.StaticPolicies()
		}

		for _, p := range d.errs {
			if p.message == "" || p.pos.source == "" {
				t.Errorf("%q", p)
			}
		}
	})
}
