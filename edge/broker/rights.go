package broker

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"wayside/edge"
)

// Action is something that a role may be allowed to do with topics. Who has one of the two
// may look topics up too (protocol 2.3).
type Action string

// The rights, as Pulsar names them.
const (
	Produce Action = "produce"
	Consume Action = "consume"
)

// Permissions are the rights of roles on a namespace or topic. A value that is in use is not
// changed any more.
type Permissions map[string][]Action

// IsSuperuser reports whether a role may do everything. So may all without authorization, and the
// broker itself, whose role is "".
func (b *Broker) IsSuperuser(role string) bool {
	return !b.opts.Authorize || role == "" || slices.Contains(b.opts.SuperRoles, role)
}

// IsTenantAdmin reports whether a role may do everything in a tenant.
func (b *Broker) IsTenantAdmin(role, tenant string) bool {
	if b.IsSuperuser(role) {
		return true
	}
	t, _ := b.catalog.Tenant(tenant)
	return slices.Contains(t.AdminRoles, role)
}

// Allow says why a role may not do something, what, that one of the rights on a topic is
// enough for. It looks at memory only.
func (b *Broker) Allow(role, what string, name edge.TopicName, any ...Action) error {
	base, _ := name.Partition()
	if b.IsTenantAdmin(role, name.Tenant) || name.IsCoordinator() || b.catalog.grants(name.NamespaceName(), role, any) || b.catalog.grants(base.String(), role, any) {
		return nil
	}
	return b.denial(name.Tenant, what)
}

// AllowNamespace is Allow for what concerns all topics of a tenant/namespace: a right on a
// single one is not enough.
func (b *Broker) AllowNamespace(role, what, tenant, ns string) error {
	if b.IsTenantAdmin(role, tenant) || b.catalog.grants(ns, role, []Action{Produce, Consume}) {
		return nil
	}
	return b.denial(tenant, what)
}

// denial is the error for a role that lacks a permission. As on Pulsar, an unknown tenant is
// reported to every role as not found.
func (b *Broker) denial(tenant, what string) error {
	if _, ok := b.catalog.Tenant(tenant); !ok {
		return fmt.Errorf("%w: tenant %s does not exist", edge.ErrNamespaceNotFound, tenant)
	}
	return fmt.Errorf("%w: Client is not authorized to %s", edge.ErrUnauthorized, what)
}

// AllowSubscribe is Allow for a consumer. A subscription that has roles of its own is theirs.
func (b *Broker) AllowSubscribe(role string, name edge.TopicName, subscription string) error {
	own := b.catalog.Policies(name.NamespaceName()).SubscriptionRoles
	if own != nil && !b.IsTenantAdmin(role, name.Tenant) {
		if roles := (*own)[subscription]; len(roles) > 0 && !slices.Contains(roles, role) {
			return fmt.Errorf("%w: Client is not authorized to subscribe", edge.ErrUnauthorized)
		}
	}
	return b.Allow(role, "subscribe", name, Consume)
}

// grants reports whether a role has one of the rights by what is set for a namespace or topic.
func (c *Catalog) grants(of, role string, any []Action) bool {
	set := c.Policies(of).Permissions
	return set != nil && slices.ContainsFunc((*set)[role], func(r Action) bool { return slices.Contains(any, r) })
}

// ChangeTenant changes a tenant. Clients who governed it and do so no more have lost what
// they have no other right to when it returns. It may wait.
func (b *Broker) ChangeTenant(ctx context.Context, name string, t Tenant) error {
	if err := b.catalog.PutTenant(ctx, name, t); err != nil {
		return err
	}
	for _, t := range b.openTopics() {
		if t.name.Tenant == name {
			t.adoptRights()
		}
	}
	return nil
}

// adoptRights closes exactly the producers and consumers that have lost their right. Who is
// being added meanwhile is looked at under the same locks.
func (t *Topic) adoptRights() {
	if !t.broker.opts.Authorize {
		return
	}
	t.mu.Lock()
	for _, p := range t.allProducersLocked() {
		if err := t.mayProduce(p); err != nil {
			t.kickLocked(p, err)
		}
	}
	t.mu.Unlock()
	for _, s := range *t.wakes.Load() {
		s.adoptRights()
	}
}

func (t *Topic) mayProduce(p *Producer) error {
	if p.opts.Own {
		return nil
	}
	return t.broker.AllowProduce(p.peer.Principal(), "Produce", t.name)
}

func (s *Subscription) adoptRights() {
	s.mu.Lock()
	had := len(s.consumers)
	for _, c := range slices.Clone(s.consumers) {
		if err := s.mayConsume(c); err != nil {
			s.leaveLocked(c)
			c.recv.Closed(err)
		}
	}
	left := len(s.consumers)
	s.mu.Unlock()
	if had > 0 && left == 0 {
		s.topic.removeIfDone(s, time.Now())
	}
	if left < had {
		s.wake() // what they held is for the others
	}
}

func (s *Subscription) mayConsume(c *Consumer) error {
	return s.topic.broker.AllowSubscribe(c.peer.Principal(), s.topic.name, s.name)
}

// TopicPermissions are the grants on single topics of a namespace, by their full names.
func (c *Catalog) TopicPermissions(ns string) map[string]Permissions {
	c.mu.RLock()
	defer c.mu.RUnlock()
	all := map[string]Permissions{}
	for of, p := range c.policies {
		if name, err := edge.ParseTopicName(of); p.Permissions != nil && strings.Contains(of, "://") && err == nil && name.NamespaceName() == ns {
			all[of] = *p.Permissions
		}
	}
	return all
}
