package broker

import (
	"context"
	"strings"

	"wayside/edge/catalog"
)

// UpdatePolicies calls change to edit the policies of scope, which is "tenant/namespace" or a
// topic's base name. When it returns nil, the policies are durable and apply to all loaded topics.
// If change returns an error, UpdatePolicies returns it and changes nothing.
func (b *Broker) UpdatePolicies(ctx context.Context, scope string, change func(*catalog.Policies) error) error {
	// A change that commits after the caller has returned must still take effect, in order.
	return b.tasks.RunDetached(ctx, func(ctx context.Context) error {
		if err := b.catalog.UpdatePolicies(ctx, scope, change); err != nil {
			return err
		}

		for _, t := range b.topics.snapshot() {
			name := t.Name().Source()
			base, _ := name.Partition()
			if name.NamespaceName() == scope || (strings.HasPrefix(scope, name.Domain) && base.String() == scope) {
				t.ApplyPolicies()
			}
		}

		return nil
	})
}

// UpdateTenant saves a tenant and disconnects the clients that lose their permissions as a result.
// It blocks on the store.
func (b *Broker) UpdateTenant(ctx context.Context, name string, t catalog.Tenant) error {
	if err := b.catalog.PutTenant(ctx, name, t); err != nil {
		return err
	}

	b.ApplyPermissions()

	return nil
}

// ApplyPermissions disconnects the producers and consumers that are no longer authorized. Call it after a change
// of what Options.Users returns.
func (b *Broker) ApplyPermissions() {
	for _, t := range b.topics.snapshot() {
		t.ApplyPermissions()
	}
}
