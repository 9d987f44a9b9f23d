package topic

import (
	"slices"
	"time"
)

// ApplyPermissions disconnects the producers and consumers that are no longer authorized. Clients
// that are being added concurrently are checked under the same locks.
func (t *Topic) ApplyPermissions() {
	if !t.env.Auth.Enabled() {
		return
	}

	t.mu.Lock()
	for _, p := range t.producers.allLocked() {
		if err := t.producers.authorize(p); err != nil {
			t.producers.disconnectLocked(p, err)
		}
	}

	t.mu.Unlock()

	for _, s := range t.subs.all() {
		s.applyPermissions()
	}
}

func (ps *producerSet) authorize(p *Producer) error {
	if p.opts.System {
		return nil
	}

	return ps.topic.env.Auth.AllowProduce(p.peer.Principal(), "Produce", ps.topic.name)
}

func (s *Subscription) applyPermissions() {
	s.mu.Lock()
	had := len(s.consumers)
	for _, c := range slices.Clone(s.consumers) {
		if err := s.authorize(c); err != nil {
			s.disconnectLocked(c, err)
		}
	}

	left := len(s.consumers)
	s.mu.Unlock()
	if had > 0 && left == 0 {
		s.topic.subs.removeIfAbandoned(s, time.Now())
	}

	if left < had {
		s.wake() // redeliver their entries to the remaining consumers
	}
}

func (s *Subscription) authorize(c *Consumer) error {
	return s.topic.env.Auth.AllowSubscribe(c.peer.Principal(), s.topic.name, s.name)
}

// ApplyPolicies reloads the topic's effective policies and applies them to its clients.
func (t *Topic) ApplyPolicies() {
	t.policyMu.Lock()
	defer t.policyMu.Unlock()

	t.policies.Store(t.env.Catalog.Effective(t.name))
	t.dedup.applyPolicy()
	t.applyPublishRate()
	t.producers.applyEncryptionPolicy()
	t.ApplyPermissions()

	for _, s := range t.subs.all() {
		s.applyPolicies()
		s.wake() // a dispatch rate may have been lifted
	}
}

// applyEncryptionPolicy disconnects the producers that the policies no longer allow. As in Pulsar
// 4.0.7, their clients learn the reason when they reconnect.
func (ps *producerSet) applyEncryptionPolicy() {
	ps.topic.mu.Lock()
	defer ps.topic.mu.Unlock()

	policies := ps.topic.policies.Load()
	for _, p := range ps.allLocked() {
		if err := policies.CheckProducer(ps.topic.name, &p.opts); err != nil {
			ps.disconnectLocked(p, err)
		}
	}
}
