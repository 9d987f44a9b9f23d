package catalog

import (
	"context"
	"crypto/sha256"
	"fmt"
	"sync"

	"wayside/edge"
	"wayside/edge/memory"
)

// keyOwner is followed by a hash of the resource, because names can exceed the maximum key length.
const keyOwner = "made/"

type roleKey struct{}

// WithRole returns a context for requests made on behalf of role. Topics and durable subscriptions
// created with it count against the role's RoleLimits.
func WithRole(ctx context.Context, role string) context.Context {
	return context.WithValue(ctx, roleKey{}, role)
}

// RoleFrom returns the role that WithRole has attached to ctx. A context without one belongs to the
// broker itself, and RoleFrom returns edge.SystemPrincipal.
func RoleFrom(ctx context.Context) string {
	if role, ok := ctx.Value(roleKey{}).(string); ok {
		return role
	}

	return edge.SystemPrincipal
}

// Resource identifies a topic or, if Subscription is set, one of its durable subscriptions.
type Resource struct {
	Topic        edge.TopicName
	Subscription string
}

func (r Resource) key() string {
	sum := sha256.Sum256(fmt.Appendf(nil, "%q %q", r.Topic.String(), r.Subscription))
	return fmt.Sprintf("%s%x", keyOwner, sum[:16])
}

// quotaKey selects a role's topic count or subscription count.
type quotaKey struct {
	role          string
	subscriptions bool
}

// RoleQuota tracks which role created each topic and durable subscription, so that one faulty
// device cannot exhaust the broker's limits. Superusers are not tracked. It is safe for concurrent
// use.
type RoleQuota struct {
	auth   *Authorizer
	limits RoleLimits

	mu     sync.Mutex                           // only the store's queue is locked under it
	owners map[edge.TopicName]map[string]string // roles by topic and Resource.Subscription
	counts map[quotaKey]int
}

// RoleLimits are the numbers of topics and of durable subscriptions that one role may own.
type RoleLimits struct{ Topics, Subscriptions int }

// LoadRoleQuota reads the owners of topics and subscriptions from the store of auth's catalog. It
// deletes the records of topics for which exists returns false.
func LoadRoleQuota(auth *Authorizer, limits RoleLimits, exists func(edge.TopicName) bool) (*RoleQuota, error) {
	q := &RoleQuota{
		auth:   auth,
		limits: limits,
		owners: map[edge.TopicName]map[string]string{},
		counts: map[quotaKey]int{},
	}
	var stale []string
	err := auth.catalog.store.ScanValues(keyOwner, func(key string, value []byte) bool {
		var role, topic string
		var res Resource
		_, err := fmt.Sscanf(string(value), "%q %q %q", &role, &topic, &res.Subscription)
		if err == nil {
			res.Topic, err = edge.ParseTopicName(topic)
		}

		if err == nil && exists(res.Topic) {
			q.addLocked(res, role)
		} else {
			stale = append(stale, key)
		}

		return true
	})
	for _, key := range stale {
		q.save(key, nil)
	}

	return q, err
}

// save does not wait for the write. A lost write makes a count wrong by one.
func (q *RoleQuota) save(key string, value []byte) {
	q.auth.catalog.store.PutValue(key, value, nil)
}

// CheckTopics returns an error if the role in ctx may not create that many more topics.
func (q *RoleQuota) CheckTopics(ctx context.Context, topics int) error {
	role := RoleFrom(ctx)
	if q.auth.IsSuperuser(role) {
		return nil
	}

	q.mu.Lock()
	defer q.mu.Unlock()

	return q.checkLocked(quotaKey{role: role}, topics)
}

func (q *RoleQuota) checkLocked(key quotaKey, more int) error {
	limit := q.limits.Topics
	kind := "topics"
	if key.subscriptions {
		limit = q.limits.Subscriptions
		kind = "subscriptions"
	}

	if q.counts[key]+more > limit {
		return q.auth.catalog.pressure.LimitReached(
			"Role %s has created %d of at most %d %s: delete some, or raise limits.%[4]s_per_role",
			key.role, q.counts[key], limit, kind)
	}

	return nil
}

// Acquire charges a resource that is about to be created to the role in ctx. The error wraps
// edge.ErrLimit if the role is at its limit.
func (q *RoleQuota) Acquire(ctx context.Context, res Resource) error {
	role := RoleFrom(ctx)
	if q.auth.IsSuperuser(role) {
		return nil
	}

	q.mu.Lock()
	defer q.mu.Unlock()

	q.removeLocked(res) // a crash may have left a stale record
	if err := q.checkLocked(quotaKey{role, res.Subscription != ""}, 1); err != nil {
		return err
	}

	q.addLocked(res, role)
	if res.Topic.IsPersistent() {
		q.save(res.key(), fmt.Appendf(nil, "%q %q %q", role, res.Topic.String(), res.Subscription))
	}

	return nil
}

func (q *RoleQuota) addLocked(res Resource, role string) {
	if q.owners[res.Topic] == nil {
		q.owners[res.Topic] = map[string]string{}
	}

	q.owners[res.Topic][res.Subscription] = role
	q.counts[quotaKey{role, res.Subscription != ""}]++
}

// Owner returns the owner of a stored resource, of which only the role is known, or nil.
func (q *RoleQuota) Owner(res Resource) *memory.Owner {
	q.mu.Lock()
	defer q.mu.Unlock()

	if role, ok := q.owners[res.Topic][res.Subscription]; ok {
		return memory.NewOwner(role, "")
	}

	return nil
}

// Release removes the charge for a deleted resource. Releasing a topic also releases its
// subscriptions.
func (q *RoleQuota) Release(res Resource) {
	q.mu.Lock()
	defer q.mu.Unlock()

	if res.Subscription != "" {
		q.removeLocked(res)
		return
	}

	for subscription := range q.owners[res.Topic] {
		q.removeLocked(Resource{res.Topic, subscription})
	}
}

func (q *RoleQuota) removeLocked(res Resource) {
	role, ok := q.owners[res.Topic][res.Subscription]
	if !ok {
		return
	}

	delete(q.owners[res.Topic], res.Subscription)
	if len(q.owners[res.Topic]) == 0 {
		delete(q.owners, res.Topic)
	}

	key := quotaKey{role, res.Subscription != ""}
	q.counts[key]--
	if q.counts[key] == 0 {
		delete(q.counts, key)
	}

	if res.Topic.IsPersistent() {
		q.save(res.key(), nil)
	}
}
