package broker

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"wayside/edge"
)

// Catalog is what exists besides messages: tenants, namespaces, partition counts,
// schemas. All but the schemas is in memory, and each change is durable before it is
// answered.
type Catalog struct {
	values   edge.KV
	looking  chan struct{} // semaphore of those who look at schemas
	clock    func() time.Time
	fixed    map[string]*Policies // of the configuration, by namespace; not changed
	shadowed map[string]*Policies // what was stored for these at the start

	change sync.Mutex // one change at a time, held over its commit

	broker *Broker // whose memory entries are charged to; nil until chargeTo

	mu         sync.RWMutex     // leaf
	sizes      map[string]int64 // see entryBytes
	tenants    map[string]Tenant
	namespaces map[string][]byte
	parts      map[edge.TopicName]int
	policies   map[string]*Policies // by namespace, or by a topic's base name
}

// Tenant is the top of a topic's name.
type Tenant struct {
	AdminRoles      []string `json:"adminRoles"`
	AllowedClusters []string `json:"allowedClusters"`
}

// Bounds of the catalog; each entry is held in memory.
const (
	maxTenants     = 1_000
	maxNamespaces  = 10_000
	maxPartitioned = 10_000
	maxPartitions  = 1_024
	maxPolicies    = 64 << 10 // bytes of a namespace's policies
)

// Keys of the catalog among the store's values.
const (
	keyBoots     = "catalog/boots"
	keyTenant    = "catalog/tenant/"
	keyNamespace = "catalog/namespace/"
	keyParts     = "catalog/partitions/"
	keySchema    = "catalog/schema/"
)

// loadCatalog reads everything, and makes public/default in a new store.
func loadCatalog(values edge.KV, unsaved replacements, clock func() time.Time) (*Catalog, error) {
	c := &Catalog{
		values: values, clock: clock, looking: make(chan struct{}, 1),
		tenants: map[string]Tenant{}, namespaces: map[string][]byte{},
		sizes: map[string]int64{}, parts: map[edge.TopicName]int{}, policies: map[string]*Policies{},
	}
	var bad error
	err := unsaved.scan(values, "catalog/", func(key string, value []byte) bool {
		bad = c.load(key, value)
		return bad == nil
	})
	if err == nil {
		err = bad
	}
	if err != nil {
		return nil, err
	}
	if len(c.tenants) == 0 {
		err = c.ensureNamespace(context.Background(), "public", "public/default")
	}
	return c, err
}

// entryBytes estimates the memory of a catalog value. It is 0 for a deleted value and for
// those that are read on demand.
func entryBytes(key string, value []byte) int64 {
	var decoded int
	switch {
	case value == nil:
		return 0
	case strings.HasPrefix(key, keyTenant), strings.HasPrefix(key, keyPolicies):
		decoded = len(value) + 32*bytes.Count(value, []byte(",")) + 64*bytes.Count(value, []byte(":"))
	case strings.HasPrefix(key, keyNamespace), strings.HasPrefix(key, keyParts):
		decoded = len(value)
	default:
		return 0
	}
	return int64(catalogEntryBytes + 2*len(key) + decoded)
}

// resizeLocked records the size of a value and returns by how much it has grown.
func (c *Catalog) resizeLocked(key string, size int64) int64 {
	growth := size - c.sizes[key]
	if c.sizes[key] = size; size == 0 {
		delete(c.sizes, key)
	}
	return growth
}

// chargeTo charges the loaded values to b, and limits all later changes by its memory.
func (c *Catalog) chargeTo(b *Broker) {
	c.broker = b
	for _, size := range c.sizes {
		b.limiter.Metadata().Add(size)
	}
}

func (c *Catalog) load(key string, value []byte) error {
	c.resizeLocked(key, entryBytes(key, value))
	var err error
	switch {
	case strings.HasPrefix(key, keyTenant):
		var t Tenant
		err = json.Unmarshal(value, &t)
		c.tenants[key[len(keyTenant):]] = t
	case strings.HasPrefix(key, keyNamespace):
		c.namespaces[key[len(keyNamespace):]] = slices.Clone(value)
	case strings.HasPrefix(key, keyParts):
		var name edge.TopicName
		if name, err = edge.ParseTopicName(key[len(keyParts):]); err == nil {
			c.parts[name], err = strconv.Atoi(string(value))
		}
	case strings.HasPrefix(key, keyPolicies):
		err = c.loadPolicies(key[len(keyPolicies):], value)
	}
	if err != nil {
		return fmt.Errorf("value %q: %w", key, err)
	}
	return nil
}

// put makes a value durable, and visible by apply once it is, even if the caller has
// gone meanwhile. c.change is held.
func (c *Catalog) put(ctx context.Context, key string, value []byte, apply func()) error {
	size := entryBytes(key, value)
	c.mu.RLock()
	growth := size - c.sizes[key]
	c.mu.RUnlock()
	if b := c.broker; b != nil && growth > 0 && !isForBrokerTopic(ctx) {
		if err := b.memoryRefusal(b.limiter.Metadata().Exceeded(growth), "a tenant, namespace, policy or partitioned topic"); err != nil {
			return err
		}
	}
	err := wait(ctx, func(done func(error)) {
		c.values.PutValue(key, value, func(err error) {
			if err == nil {
				c.mu.Lock()
				apply()
				if growth := c.resizeLocked(key, size); c.broker != nil {
					c.broker.limiter.Metadata().Add(growth)
					c.broker.requestReclaim()
				}
				c.mu.Unlock()
			}
			done(err)
		})
	})
	if err != nil {
		return fmt.Errorf("%w: save %s: %w", edge.ErrStorage, key, err)
	}
	return nil
}

// countBoot counts the starts of this store, for names that are never made twice.
func (c *Catalog) countBoot(ctx context.Context) (int64, error) {
	n := int64(0)
	err := c.values.ScanValues(keyBoots, func(_ string, value []byte) bool {
		n, _ = strconv.ParseInt(string(value), 10, 64)
		return false
	})
	if err != nil {
		return 0, err
	}
	err = wait(ctx, func(done func(error)) {
		c.values.PutValue(keyBoots, strconv.AppendInt(nil, n+1, 10), done)
	})
	return n, err
}

// Tenants lists the names, sorted.
func (c *Catalog) Tenants() []string {
	c.mu.RLock()
	defer c.mu.RUnlock()
	return slices.Sorted(maps.Keys(c.tenants))
}

// Tenant returns one tenant, or false.
func (c *Catalog) Tenant(name string) (Tenant, bool) {
	c.mu.RLock()
	defer c.mu.RUnlock()
	t, ok := c.tenants[name]
	return t, ok
}

// PutTenant creates or changes a tenant. It may wait.
func (c *Catalog) PutTenant(ctx context.Context, name string, t Tenant) error {
	if !edge.ValidPart(name) {
		return fmt.Errorf("%w: tenant %q", edge.ErrInvalidTopicName, name)
	}
	c.change.Lock()
	defer c.change.Unlock()
	if _, ok := c.Tenant(name); !ok && len(c.Tenants()) >= maxTenants {
		return fmt.Errorf("%w: %d tenants exist", edge.ErrLimit, maxTenants)
	}
	raw, err := json.Marshal(t)
	if err != nil {
		return err
	}
	return c.put(ctx, keyTenant+name, raw, func() { c.tenants[name] = t })
}

// DeleteTenant removes a tenant without namespaces. It may wait.
func (c *Catalog) DeleteTenant(ctx context.Context, name string) error {
	c.change.Lock()
	defer c.change.Unlock()
	if _, ok := c.Tenant(name); !ok {
		return fmt.Errorf("%w: %s", edge.ErrTenantNotFound, name)
	}
	if len(c.Namespaces(name)) > 0 {
		return fmt.Errorf("%w: The tenant still has active namespaces", edge.ErrNotEmpty)
	}
	return c.put(ctx, keyTenant+name, nil, func() { delete(c.tenants, name) })
}

// Namespaces lists a tenant's namespaces as tenant/namespace, sorted.
func (c *Catalog) Namespaces(tenant string) []string {
	c.mu.RLock()
	defer c.mu.RUnlock()
	var names []string
	for ns := range c.namespaces {
		if strings.HasPrefix(ns, tenant+"/") {
			names = append(names, ns)
		}
	}
	slices.Sort(names)
	return names
}

// HasNamespace reports whether tenant/namespace exists.
func (c *Catalog) HasNamespace(ns string) bool {
	c.mu.RLock()
	defer c.mu.RUnlock()
	_, ok := c.namespaces[ns]
	return ok
}

// NamespaceData returns the policies that a namespace was created with, as JSON.
func (c *Catalog) NamespaceData(ns string) ([]byte, bool) {
	c.mu.RLock()
	defer c.mu.RUnlock()
	raw, ok := c.namespaces[ns]
	return raw, ok
}

// CreateNamespace makes tenant/namespace. It may wait.
func (c *Catalog) CreateNamespace(ctx context.Context, ns string, policies []byte) error {
	tenant, local, ok := strings.Cut(ns, "/")
	if !ok || !edge.ValidPart(tenant) || !edge.ValidPart(local) {
		return fmt.Errorf("%w: namespace %q", edge.ErrInvalidTopicName, ns)
	}
	if len(policies) > maxPolicies {
		return fmt.Errorf("%w: policies of %d bytes", edge.ErrLimit, len(policies))
	}
	c.change.Lock()
	defer c.change.Unlock()
	if _, ok := c.Tenant(tenant); !ok {
		return fmt.Errorf("%w: %s", edge.ErrTenantNotFound, tenant)
	}
	if c.HasNamespace(ns) {
		return fmt.Errorf("%w: namespace %s", edge.ErrExists, ns)
	}
	c.mu.RLock()
	n := len(c.namespaces)
	c.mu.RUnlock()
	if n >= maxNamespaces {
		return fmt.Errorf("%w: %d namespaces exist", edge.ErrLimit, n)
	}
	if policies == nil {
		policies = []byte("{}")
	}
	return c.put(ctx, keyNamespace+ns, policies, func() { c.namespaces[ns] = policies })
}

// ChangeNamespaceData lets change replace what a namespace was created with. It may wait.
// What change refuses is returned and nothing changes.
func (c *Catalog) ChangeNamespaceData(ctx context.Context, ns string, change func([]byte) ([]byte, error)) error {
	c.change.Lock()
	defer c.change.Unlock()
	have, ok := c.NamespaceData(ns)
	if !ok {
		return fmt.Errorf("%w: %s", edge.ErrNamespaceNotFound, ns)
	}
	next, err := change(have)
	if err != nil {
		return err
	}
	if len(next) > maxPolicyBytes {
		return fmt.Errorf("%w: what is noted with namespace %s takes %d bytes, at most %d", edge.ErrLimit, ns, len(next), maxPolicyBytes)
	}
	return c.put(ctx, keyNamespace+ns, next, func() { c.namespaces[ns] = next })
}

func (c *Catalog) deleteNamespace(ctx context.Context, ns string) error {
	c.change.Lock()
	defer c.change.Unlock()
	return c.put(ctx, keyNamespace+ns, nil, func() { delete(c.namespaces, ns) })
}

// ensureNamespace makes a namespace, and its tenant, where they are missing.
func (c *Catalog) ensureNamespace(ctx context.Context, tenant, ns string) error {
	if c.HasNamespace(ns) {
		return nil
	}
	if _, ok := c.Tenant(tenant); !ok {
		if err := c.PutTenant(ctx, tenant, Tenant{AdminRoles: []string{}, AllowedClusters: []string{}}); err != nil {
			return err
		}
	}
	if err := c.CreateNamespace(ctx, ns, nil); err != nil && !c.HasNamespace(ns) {
		return err
	}
	return nil
}
