package broker

import (
	"context"
	"math"
	"strings"

	"wayside/edge/catalog"
)

// unackedLimit gives a limit that is set, or the broker's own; 0 is none.
func unackedLimit(set *int64, own int) int {
	if set == nil {
		return own
	}
	return int(min(*set, math.MaxInt32))
}

// ChangePolicies lets change edit the rules of a namespace, "tenant/namespace", or of a
// topic by its base name. They are durable, and hold for all open topics, when it
// returns. It may wait. What change refuses is returned and nothing changes.
func (b *Broker) ChangePolicies(ctx context.Context, of string, change func(*catalog.Policies) error) error {
	// A change that is committed after its caller has gone must still take effect, in order.
	return b.tasks.RunDetached(ctx, func(ctx context.Context) error { return b.applyPolicies(ctx, of, change) })
}

func (b *Broker) applyPolicies(ctx context.Context, of string, change func(*catalog.Policies) error) error {
	if err := b.catalog.UpdatePolicies(ctx, of, change); err != nil {
		return err
	}
	for _, t := range b.openTopics() {
		base, _ := t.name.Partition()
		if t.name.NamespaceName() == of || strings.HasPrefix(of, t.name.Domain) && base.String() == of {
			t.adopt()
		}
	}
	return nil
}

// adopt takes over the rules that hold now.
func (t *Topic) adopt() {
	t.adoptMu.Lock()
	defer t.adoptMu.Unlock()
	t.policies.Store(t.broker.catalog.Effective(t.name))
	t.adoptDeduplication()
	t.adoptPublishRate()
	t.adoptEncryption()
	t.adoptRights()
	for _, s := range *t.wakes.Load() {
		s.adopt()
		s.wake() // a rate may have gone
	}
}
