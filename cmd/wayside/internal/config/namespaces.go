package config

import (
	"cmp"
	"fmt"
	"io"
	"slices"
	"strconv"
	"strings"
	"time"

	"gopkg.in/yaml.v3"

	"wayside/edge"
	"wayside/edge/catalog"
)

// maxAge bounds TTLs and retention times, which Pulsar's tools store as 32-bit seconds.
const maxAge = 50 * 365 * 24 * time.Hour

// Namespace is one entry of the namespaces key.
type Namespace struct {
	Name                 string   // tenant/namespace
	ExplicitKeys         []string // keys set in the file; the stored policies apply to the others
	TTL, Retention       time.Duration
	RetentionSize, Quota int64
	WhenFull             string // empty: use storage.when_full
	Deduplication        bool
}

func namespaceFields() []field[*Namespace] {
	return []field[*Namespace]{
		bind("ttl", durationType(0, maxAge), func(n *Namespace) *time.Duration { return &n.TTL }),
		bind("retention", durationType(time.Minute, maxAge), func(n *Namespace) *time.Duration { return &n.Retention }),
		bind("retention_size", sizeType(1<<20, maxDisk, false), func(n *Namespace) *int64 { return &n.RetentionSize }),
		bind("quota", sizeType(1<<10, maxDisk, false), func(n *Namespace) *int64 { return &n.Quota }),
		bind("when_full", enumType("hold", "fail", "drop-oldest"), func(n *Namespace) *string { return &n.WhenFull }),
		bind("deduplication", boolType(), func(n *Namespace) *bool { return &n.Deduplication }),
	}
}

func readNamespaces(d *decoder, to *Config, n *yaml.Node, path string) {
	to.Namespaces = nil
	seen := map[string]bool{}
	for i := 0; i+1 < len(n.Content); i += 2 {
		name, group := n.Content[i], n.Content[i+1]
		ns, prefix := Namespace{Name: name.Value}, join(path, name.Value)
		readGroup(d, &ns, group, prefix+".", "", namespaceFields())
		for k := 0; k < len(group.Content); k += 2 {
			ns.ExplicitKeys = append(ns.ExplicitKeys, group.Content[k].Value)
		}
		slices.Sort(ns.ExplicitKeys)
		switch tenant, local, _ := strings.Cut(ns.Name, "/"); {
		case !edge.ValidPart(tenant) || !edge.ValidPart(local):
			d.report(name, prefix, "expected TENANT/NAMESPACE, using only letters, digits and '_-=:.'")
		case seen[ns.Name]:
			d.report(name, prefix, "duplicate namespace")
		case ns.isSet("when_full") && !ns.isSet("quota"):
			d.report(name, prefix+".when_full", "requires quota")
		}
		seen[ns.Name], d.origins[prefix] = true, d.position(name)
		to.Namespaces = append(to.Namespaces, ns)
	}
}

func (n *Namespace) isSet(key string) bool { return slices.Contains(n.ExplicitKeys, key) }

func (l *Loaded) printNamespaces(w io.Writer, name string) {
	if len(l.Namespaces) == 0 {
		printLine(w, name+" {}", l.origin("namespaces"))
		return
	}
	fmt.Fprintln(w, name)
	for _, ns := range l.Namespaces {
		printLine(w, "  "+strconv.Quote(ns.Name)+": "+ns.policies(), l.origin(join("namespaces", ns.Name)))
	}
}

// policies formats the keys that are set on one line.
func (n *Namespace) policies() string {
	return flowMapping(n, slices.DeleteFunc(namespaceFields(), func(k field[*Namespace]) bool { return !n.isSet(k.path) }))
}

// StaticPolicies converts the configured namespaces to broker policies. Values are rounded up to
// the policies' coarser units, so that no message is deleted earlier than configured. The result
// includes the namespaces of the MQTT and Kafka topics, which must exist when the listeners start.
func (c *Config) StaticPolicies() map[string]*catalog.Policies {
	ceilDiv := func(n, unit int64) int64 { return (n + unit - 1) / unit }
	policy := map[string]string{"hold": catalog.QuotaHold, "fail": catalog.QuotaFail, "drop-oldest": catalog.QuotaEvict}
	all := map[string]*catalog.Policies{}
	for _, topic := range c.MQTTTopics() {
		all[topic.NamespaceName()] = &catalog.Policies{}
	}
	if c.KafkaEnabled() {
		all[c.Kafka.Namespace] = &catalog.Policies{}
	}
	for _, ns := range c.Namespaces {
		p := &catalog.Policies{}
		if ns.isSet("ttl") {
			p.TTL = new(ceilDiv(int64(ns.TTL), int64(time.Second)))
		}
		if ns.isSet("retention") || ns.isSet("retention_size") {
			p.Retention = &catalog.Retention{Minutes: cmp.Or(ceilDiv(int64(ns.Retention), int64(time.Minute)), -1), MiB: cmp.Or(ceilDiv(ns.RetentionSize, 1<<20), -1)}
		}
		if ns.isSet("quota") {
			p.BacklogSize = &catalog.BacklogQuota{Size: ns.Quota, Time: -1, Policy: policy[cmp.Or(ns.WhenFull, c.Storage.WhenFull)]}
		}
		if ns.isSet("deduplication") {
			p.Deduplication = &ns.Deduplication
		}
		all[ns.Name] = p
	}
	return all
}
