package catalog

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"strings"

	"wayside/edge"
)

// Namespaces of the configuration (Options.Namespaces). What that says of one lies over what is
// stored and does not replace it, so a key that leaves the file holds no more.

// keyStaticRetention has their retention by namespace as of the last start, for Retained alone.
const keyStaticRetention = "fixed/retention"

// ApplyStatic makes the namespaces and lays their policies over, also where it returns that the store does
// not take something. Nobody else knows the catalog yet.
func (c *Catalog) ApplyStatic(ctx context.Context, namespaces map[string]*Policies) (err error) {
	c.static, c.shadowed = namespaces, map[string]*Policies{}
	retentions := map[string]*Policies{}
	for ns, f := range c.static {
		tenant, _, _ := strings.Cut(ns, "/")
		err = errors.Join(err, c.EnsureNamespace(ctx, tenant, ns))
		c.shadowed[ns] = c.Policies(ns)
		p := *c.shadowed[ns]
		p.TTL, p.Retention = cmp.Or(f.TTL, p.TTL), cmp.Or(f.Retention, p.Retention)
		p.BacklogSize, p.Deduplication = cmp.Or(f.BacklogSize, p.BacklogSize), cmp.Or(f.Deduplication, p.Deduplication)
		c.policies[ns] = &p
		if f.Retention != nil {
			retentions[ns] = &Policies{Retention: f.Retention}
		}
	}
	now, _ := json.Marshal(retentions) // of numbers
	if was, _ := readStaticRetention(c.store); !bytes.Equal(was, now) {
		err = errors.Join(err, c.put(ctx, keyStaticRetention, now, func() {}))
	}
	return err
}

// readStaticRetention reads that value, which is JSON.
func readStaticRetention(values edge.KV) (raw []byte, err error) {
	raw = []byte("{}")
	err = values.ScanValues(keyStaticRetention, func(_ string, value []byte) bool {
		raw = bytes.Clone(value)
		return false
	})
	return raw, err
}

// withoutStatic is what is stored of changed policies, or why they may not be so.
func (c *Catalog) withoutStatic(of string, p Policies) (Policies, error) {
	f, under := c.static[of], c.shadowed[of]
	if f == nil {
		return p, nil
	}
	key := cmp.Or(restoreShadowed(&p.TTL, f.TTL, under.TTL, "ttl"), restoreShadowed(&p.Retention, f.Retention, under.Retention, "retention"),
		restoreShadowed(&p.BacklogSize, f.BacklogSize, under.BacklogSize, "quota"), restoreShadowed(&p.Deduplication, f.Deduplication, under.Deduplication, "deduplication"))
	if key != "" {
		return p, edge.WithHint(edge.ErrNotAllowed, "The %s of %s is set in the configuration file, under namespaces: change it there", key, of)
	}
	return p, nil
}

// restoreShadowed puts back what lies under a fixed value, or returns key where the field has another.
func restoreShadowed[T comparable](field **T, fixed, under *T, key string) string {
	if fixed == nil {
		return ""
	}
	if *field == nil || **field != *fixed {
		return key
	}
	*field = under
	return ""
}

// IsStatic reports whether the configuration file declares a namespace.
func (c *Catalog) IsStatic(ns string) bool { return c.static[ns] != nil }
