package config

import (
	"cmp"
	"maps"
	"slices"
	"time"

	"wayside/edge/catalog"
	"wayside/edge/setting"
)

// Namespace is one entry of the namespaces key. The stored policies apply to the fields that are nil or empty.
type Namespace struct {
	TTL, Retention       *time.Duration
	RetentionSize, Quota *int64
	WhenFull             string
	Deduplication        *bool
}

func namespacesKey(p *map[string]Namespace) setting.Key {
	age := func(p **time.Duration, minimum time.Duration) setting.Value {
		return setting.Optional(p, func(p *time.Duration) setting.Value {
			return setting.Duration(p, minimum, setting.MaxAge)
		})
	}
	size := func(p **int64, minimum int64) setting.Value {
		return setting.Optional(p, func(p *int64) setting.Value { return setting.Size(p, minimum, setting.MaxDisk) })
	}
	namespace := func(n *Namespace) setting.Value {
		return setting.Group([]setting.Key{
			{Path: "ttl", Value: age(&n.TTL, 0),
				Help: `Expire unacknowledged messages after this time, except for the uplink. 0s: never.`},
			{
				Path:  "retention",
				Value: age(&n.Retention, time.Minute),
				Help:  `Keep acknowledged messages for this time.`,
			},
			{Path: "retention_size", Value: size(&n.RetentionSize, 1<<20),
				Help: `Keep up to this many bytes of acknowledged messages per topic. It can be set without retention.`},
			{Path: "quota", Value: size(&n.Quota, 1<<10), Help: `Maximum backlog per topic, within storage.quota.`},
			{Path: "when_full", Value: whenFull(&n.WhenFull),
				Help: `Action at that quota: hold, fail or drop-oldest. Default: storage.when_full.`},
			{Path: "deduplication", Value: setting.Optional(&n.Deduplication, setting.Bool),
				Help: `Overrides topics.deduplication.`},
		})
	}

	return setting.Key{
		Path:  "namespaces",
		Value: setting.Map(p, "a mapping of TENANT/NAMESPACE to policies", namespace),
		Help: `Namespaces to create at startup, as "tenant/namespace": {policy: value}. A policy that is set here
		cannot be changed through the admin API. A topic's policy overrides that of its namespace. Policies:`,
	}
}

func (l *Loaded) checkNamespaces(problems *setting.Problems) {
	for _, name := range slices.Sorted(maps.Keys(l.Namespaces)) {
		ns := l.Namespaces[name]
		path := "namespaces." + name
		if setting.CheckNamespace(name) != nil {
			problems.Add(path, "expected TENANT/NAMESPACE, using only letters, digits and '_-=:.'")
		} else if ns.WhenFull != "" && ns.Quota == nil {
			problems.Add(path+".when_full", "requires quota")
		}
	}
}

// StaticPolicies converts the configured namespaces to broker policies. Values are rounded up to
// the policies' coarser units, so that no message is deleted earlier than configured.
func (c *Config) StaticPolicies() map[string]*catalog.Policies {
	policy := map[string]string{"hold": catalog.QuotaHold, "fail": catalog.QuotaFail, "drop-oldest": catalog.QuotaEvict}
	all := map[string]*catalog.Policies{}
	for name, ns := range c.Namespaces {
		p := &catalog.Policies{Deduplication: ns.Deduplication}
		if ns.TTL != nil {
			p.TTL = new(inUnits(ns.TTL, time.Second))
		}

		if ns.Retention != nil || ns.RetentionSize != nil {
			p.Retention = &catalog.Retention{
				Minutes: inUnits(ns.Retention, time.Minute),
				MiB:     inUnits(ns.RetentionSize, 1<<20),
			}
		}

		if ns.Quota != nil {
			p.BacklogSize = &catalog.BacklogQuota{
				Size:   *ns.Quota,
				Time:   -1,
				Policy: policy[cmp.Or(ns.WhenFull, c.Storage.WhenFull)],
			}
		}

		all[name] = p
	}

	return all
}

// inUnits returns *n in whole units, rounded up. If n is nil it returns -1, which is Pulsar's value for no limit.
func inUnits[N ~int64](n *N, unit N) int64 {
	if n == nil {
		return -1
	}

	return int64((*n + unit - 1) / unit)
}
