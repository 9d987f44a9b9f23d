package broker

import (
	"context"
	"strings"

	"wayside/edge/catalog"
)

// UpdatePolicies lets change edit the rules of a namespace, "tenant/namespace", or of a
// topic by its base name. They are durable, and hold for all open topics, when it
// returns. It may wait. What change refuses is returned and nothing changes.
func (b *Broker) UpdatePolicies(ctx context.Context, of string, change func(*catalog.Policies) error) error {
	// A change that is committed after its caller has gone must still take effect, in order.
	return b.tasks.RunDetached(ctx, func(ctx context.Context) error {
		if err := b.catalog.UpdatePolicies(ctx, of, change); err != nil {
			return err
		}
		for _, t := range b.topics.snapshot() {
			name := t.Name()
			base, _ := name.Partition()
			if name.NamespaceName() == of || strings.HasPrefix(of, name.Domain) && base.String() == of {
				t.ApplyPolicies()
			}
		}
		return nil
	})
}

// UpdateTenant changes a tenant. Clients who governed it and do so no more have lost what
// they have no other right to when it returns. It may wait.
func (b *Broker) UpdateTenant(ctx context.Context, name string, t catalog.Tenant) error {
	if err := b.catalog.PutTenant(ctx, name, t); err != nil {
		return err
	}
	for _, t := range b.topics.snapshot() {
		if t.Name().Tenant == name {
			t.ApplyPermissions()
		}
	}
	return nil
}
