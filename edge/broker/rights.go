package broker

import (
	"context"
	"slices"
	"time"

	"wayside/edge/catalog"
)

// ChangeTenant changes a tenant. Clients who governed it and do so no more have lost what
// they have no other right to when it returns. It may wait.
func (b *Broker) ChangeTenant(ctx context.Context, name string, t catalog.Tenant) error {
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
	return t.broker.auth.AllowProduce(p.peer.Principal(), "Produce", t.name)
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
	return s.topic.broker.auth.AllowSubscribe(c.peer.Principal(), s.topic.name, s.name)
}
