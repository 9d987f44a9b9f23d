package catalog

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"strings"

	"wayside/edge"
)

// keyStaticRetention stores the retention of the static namespaces as of the last startup. Only
// LoadRetention uses it.
const keyStaticRetention = "fixed/retention"

// ApplyStatic creates the namespaces from the configuration file and overlays their policies on the
// stored ones. The stored policies are kept, so removing a key from the file restores them. The
// overlay takes effect even if a storage error is returned. It must be called before the catalog is
// shared.
func (c *Catalog) ApplyStatic(ctx context.Context, namespaces map[string]*Policies) (err error) {
	c.static = namespaces
	c.shadowed = map[string]*Policies{}
	retentions := map[string]*Policies{}
	for ns, f := range c.static {
		tenant, _, _ := strings.Cut(ns, "/")
		err = errors.Join(err, c.EnsureNamespace(ctx, tenant, ns))
		c.shadowed[ns] = c.Policies(ns)
		p := *c.shadowed[ns]
		p.TTL = cmp.Or(f.TTL, p.TTL)
		p.Retention = cmp.Or(f.Retention, p.Retention)
		p.BacklogSize = cmp.Or(f.BacklogSize, p.BacklogSize)
		p.Deduplication = cmp.Or(f.Deduplication, p.Deduplication)
		c.policies[ns] = &p
		if f.Retention != nil {
			retentions[ns] = &Policies{Retention: f.Retention}
		}
	}

	encoded, _ := json.Marshal(retentions) // cannot fail
	stored, _ := edge.GetValue(c.store, keyStaticRetention)
	if cmp.Or(string(stored), "{}") != string(encoded) {
		err = errors.Join(err, c.put(ctx, keyStaticRetention, encoded, func() {}))
	}

	return err
}

// withoutStatic returns p as it is stored, without the static overlay. It fails if p changes a
// static value.
func (c *Catalog) withoutStatic(scope string, p Policies) (Policies, error) {
	f := c.static[scope]
	shadowed := c.shadowed[scope]
	if f == nil {
		return p, nil
	}

	key := cmp.Or(
		restoreShadowed(&p.TTL, f.TTL, shadowed.TTL, "ttl"),
		restoreShadowed(&p.Retention, f.Retention, shadowed.Retention, "retention"),
		restoreShadowed(&p.BacklogSize, f.BacklogSize, shadowed.BacklogSize, "quota"),
		restoreShadowed(&p.Deduplication, f.Deduplication, shadowed.Deduplication, "deduplication"),
	)
	if key != "" {
		return p, edge.WithHint(edge.ErrNotAllowed,
			"The %s of %s is set in the configuration file, under namespaces: change it there", key, scope)
	}

	return p, nil
}

// restoreShadowed replaces a static value in field with the stored value that it shadows. It
// returns key if the field no longer has the static value, and otherwise "".
func restoreShadowed[T comparable](field **T, static, shadowed *T, key string) string {
	if static == nil {
		return ""
	}

	if *field == nil || **field != *static {
		return key
	}

	*field = shadowed

	return ""
}

// IsStatic reports whether the configuration file declares a namespace.
func (c *Catalog) IsStatic(ns string) bool { return c.static[ns] != nil }
