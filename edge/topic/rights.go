package topic

import (
	"slices"
	"time"
)

// ApplyPermissions closes exactly the producers and consumers that have lost their right. Who is
// being added meanwhile is looked at under the same locks.
func (t *Topic) ApplyPermissions() {
	if !t.env.Auth.Enabled() {
		return
	}
	t.mu.Lock()
	for _, p := range t.producers.allProducersLocked() {
		if err := t.producers.mayProduce(p); err != nil {
			t.producers.kickLocked(p, err)
		}
	}
	t.mu.Unlock()
	for _, s := range *t.subs.wakes.Load() {
		s.adoptRights()
	}
}

func (ps *producerSet) mayProduce(p *Producer) error {
	if p.opts.Own {
		return nil
	}
	return ps.topic.env.Auth.AllowProduce(p.peer.Principal(), "Produce", ps.topic.name)
}

func (s *Subscription) adoptRights() {
	s.mu.Lock()
	had := len(s.consumers)
	for _, c := range slices.Clone(s.consumers) {
		if err := s.mayConsume(c); err != nil {
			s.removeConsumerLocked(c)
			c.receiver.Closed(err)
		}
	}
	left := len(s.consumers)
	s.mu.Unlock()
	if had > 0 && left == 0 {
		s.topic.subs.removeIfDone(s, time.Now())
	}
	if left < had {
		s.wake() // what they held is for the others
	}
}

func (s *Subscription) mayConsume(c *Consumer) error {
	return s.topic.env.Auth.AllowSubscribe(c.peer.Principal(), s.topic.name, s.name)
}

// ApplyPolicies takes over the rules that hold now.
func (t *Topic) ApplyPolicies() {
	t.adoptMu.Lock()
	defer t.adoptMu.Unlock()
	t.policies.Store(t.env.Catalog.Effective(t.name))
	t.dedup.adoptDeduplication()
	t.adoptPublishRate()
	t.producers.adoptEncryption()
	t.ApplyPermissions()
	for _, s := range *t.subs.wakes.Load() {
		s.adopt()
		s.wake() // a rate may have gone
	}
}
