package broker

import (
	"context"
	"crypto/sha256"
	"fmt"
	"sync"

	"wayside/edge"
)

// keyMade is followed by a hash of what was made: names may be longer than keys.
const keyMade = "made/"

type roleKey struct{}

// WithRole says for whom the broker is asked with this context. Topics and durable
// subscriptions that come into being by it count against Options.TopicsPerRole and
// SubscriptionsPerRole.
func WithRole(ctx context.Context, role string) context.Context {
	return context.WithValue(ctx, roleKey{}, role)
}

// RoleOf is what WithRole has said, or "", the broker itself.
func RoleOf(ctx context.Context) string {
	role, _ := ctx.Value(roleKey{}).(string)
	return role
}

// made is a topic, or with a name one of its durable subscriptions.
type made struct {
	topic        edge.TopicName
	subscription string
}

func (m made) key() string {
	sum := sha256.Sum256(fmt.Appendf(nil, "%q %q", m.topic.String(), m.subscription))
	return fmt.Sprintf("%s%x", keyMade, sum[:16])
}

// allowance names one of a role's two counts.
type allowance struct {
	role          string
	subscriptions bool
}

// makers remembers which role has made what, for as long as that exists, so that one device gone
// wrong cannot use up what all may have. Nothing is noted of superusers, nor without authorization.
type makers struct {
	broker *Broker

	mu     sync.Mutex // only the store's queue is locked under it
	roles  map[made]string
	counts map[allowance]int
}

// loadMakers forgets what was noted of topics that are not there.
func loadMakers(b *Broker) (*makers, error) {
	m := &makers{broker: b, roles: map[made]string{}, counts: map[allowance]int{}}
	var stale []string
	err := b.catalog.values.ScanValues(keyMade, func(key string, value []byte) bool {
		var role, topic string
		var what made
		_, err := fmt.Sscanf(string(value), "%q %q %q", &role, &topic, &what.subscription)
		if err == nil {
			what.topic, err = edge.ParseTopicName(topic)
		}
		if err == nil && b.Exists(what.topic) {
			m.addLocked(what, role)
		} else {
			stale = append(stale, key)
		}
		return true
	})
	for _, key := range stale {
		m.save(key, nil)
	}
	return m, err
}

// save is not waited for: what a failing disk loses of it makes a count wrong by one.
func (m *makers) save(key string, value []byte) {
	m.broker.catalog.values.PutValue(key, value, func(error) {})
}

// room says why the context's role may not make so many more topics.
func (m *makers) room(ctx context.Context, topics int) error {
	role := RoleOf(ctx)
	if m.broker.IsSuperuser(role) {
		return nil
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.roomLocked(allowance{role: role}, topics)
}

func (m *makers) roomLocked(a allowance, more int) error {
	most, of := m.broker.opts.TopicsPerRole, "topics"
	if a.subscriptions {
		most, of = m.broker.opts.SubscriptionsPerRole, "subscriptions"
	}
	if m.counts[a]+more > most {
		return edge.WithHint(edge.ErrLimit, "Role %s has made %d of the %d %s that it may: delete some, or raise limits.%[4]s_per_role", a.role, m.counts[a], most, of)
	}
	return nil
}

// claim counts what is about to be made for the context's role, or says why it may not be.
func (m *makers) claim(ctx context.Context, what made) error {
	role := RoleOf(ctx)
	if m.broker.IsSuperuser(role) {
		return nil
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	m.dropLocked(what) // left by a crash
	if err := m.roomLocked(allowance{role, what.subscription != ""}, 1); err != nil {
		return err
	}
	m.addLocked(what, role)
	if what.topic.IsPersistent() {
		m.save(what.key(), fmt.Appendf(nil, "%q %q %q", role, what.topic.String(), what.subscription))
	}
	return nil
}

func (m *makers) addLocked(what made, role string) {
	m.roles[what] = role
	m.counts[allowance{role, what.subscription != ""}]++
}

// release gives back what is gone, with a topic its subscriptions.
func (m *makers) release(what made) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if what.subscription != "" {
		m.dropLocked(what)
		return
	}
	for each := range m.roles {
		if each.topic == what.topic {
			m.dropLocked(each)
		}
	}
}

func (m *makers) dropLocked(what made) {
	role, ok := m.roles[what]
	if !ok {
		return
	}
	delete(m.roles, what)
	a := allowance{role, what.subscription != ""}
	if m.counts[a]--; m.counts[a] == 0 {
		delete(m.counts, a)
	}
	if what.topic.IsPersistent() {
		m.save(what.key(), nil)
	}
}
