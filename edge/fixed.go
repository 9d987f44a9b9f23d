package edge

import (
	"cmp"
	"context"
	"strings"
)

// Namespaces of the configuration (Options.Namespaces). What that says of one lies over what is
// stored and is never stored itself, so a key that leaves the file holds no more.

// fix makes the namespaces and lays their policies over. Nobody else knows the catalog yet.
func (c *Catalog) fix(ctx context.Context, o *Options) {
	c.fixed = o.Namespaces
	for ns, f := range c.fixed {
		tenant, _, _ := strings.Cut(ns, "/")
		if err := c.ensureNamespace(ctx, tenant, ns); err != nil { // a full disk keeps nobody from reading
			o.Logger.Error("a namespace of the configuration cannot be made; the next start tries again", "namespace", ns, "error", err)
		}
		p := *c.Policies(ns)
		p.TTL, p.Retention = cmp.Or(f.TTL, p.TTL), cmp.Or(f.Retention, p.Retention)
		p.BacklogSize, p.Deduplication = cmp.Or(f.BacklogSize, p.BacklogSize), cmp.Or(f.Deduplication, p.Deduplication)
		c.policies[ns] = &p
	}
}

// unfixed is what is stored of changed policies, or why they may not be so.
func (c *Catalog) unfixed(of string, p Policies) (Policies, error) {
	f := cmp.Or(c.fixed[of], &noPolicies)
	key := cmp.Or(lift(&p.TTL, f.TTL, "ttl"), lift(&p.Retention, f.Retention, "retention"),
		lift(&p.BacklogSize, f.BacklogSize, "quota"), lift(&p.Deduplication, f.Deduplication, "deduplication"))
	if key != "" {
		return p, advise(ErrNotAllowed, "The %s of %s is set in the configuration file, under namespaces: change it there", key, of)
	}
	return p, nil
}

// lift takes a fixed value out of its field, or returns key where the field has another.
func lift[T comparable](field **T, fixed *T, key string) string {
	if fixed == nil {
		return ""
	}
	if *field == nil || **field != *fixed {
		return key
	}
	*field = nil
	return ""
}
