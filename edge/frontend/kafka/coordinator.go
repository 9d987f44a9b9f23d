package kafka

// The coordinator holds the consumer groups. Membership exists only in memory. A group's offsets are
// its subscriptions, and the coordinator merely indexes them: it finds them by loading the topics
// once at startup, and afterward follows what administrators do to the loaded topics.

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"
	"unicode/utf8"

	"wayside/edge"
	"wayside/edge/broker"
	"wayside/edge/frontend/kafka/api"
	"wayside/edge/frontend/kafka/internal/group"
	"wayside/edge/memory"
	"wayside/edge/topic"
)

const (
	maxGroups    = 1000
	maxGroupName = 255 // bytes
	// Estimated sizes in bytes, without strings.
	groupBytes, offsetBytes = 512, 160
	// emptyGroupRetention is how long a group without members and offsets remains listed.
	emptyGroupRetention = 10 * time.Minute
)

var (
	errGroupName     = errors.New("a group ID must be 1 to 255 bytes of UTF-8")
	errNoSuchGroup   = errors.New("no such group")
	errGroupInUse    = errors.New("group has members")
	errGroupDeleting = errors.New("group is being deleted")
	errTooManyGroups = errors.New("too many groups")
)

// coordinator holds the consumer groups of a server. It is safe for concurrent use.
type coordinator struct {
	srv    *Server
	loaded chan struct{} // closed once the stored groups are indexed
	cancel context.CancelFunc
	wg     sync.WaitGroup // the goroutine of run

	mu     sync.Mutex // no other lock is taken while it is held
	groups map[string]*consumerGroup
	quota  *memory.Quota // counts the groups by the owners of their charges
}

// consumerGroup is a group's membership and the index of its offsets.
type consumerGroup struct {
	name string
	// storeMu orders the operations on the group's subscriptions. It is held during I/O, and is
	// locked before coordinator.mu.
	storeMu sync.Mutex
	// joinMu orders the choices of subgroups. It is locked after storeMu and before coordinator.mu.
	joinMu sync.Mutex

	// guarded by coordinator.mu
	members   subgroups
	offsets   map[edge.TopicName]*groupOffset // keys change only with storeMu held as well
	idleSince time.Time                       // monotonic; when it last had a member or a commit
	deleting  bool
	users     int // callers between acquire and release
	charge    memory.Charge
}

// groupOffset is the last known state of one subscription of a group.
type groupOffset struct {
	offset    int64
	idleSince time.Time     // monotonic; the last commit, or when a member last subscribed to the topic
	savedIdle time.Duration // the value of idleProperty
}

func (g *consumerGroup) subscription() string { return subscriptionOf(g.name) }

func subscriptionOf(groupName string) string { return api.SubscriptionPrefix + groupName }

func validGroupName(name string) bool {
	return name != "" && len(name) <= maxGroupName && utf8.ValidString(name)
}

// newCoordinator returns a running coordinator, which the caller must close.
func newCoordinator(s *Server) *coordinator {
	ctx, cancel := context.WithCancel(context.Background())
	co := &coordinator{
		srv:    s,
		loaded: make(chan struct{}),
		cancel: cancel,
		groups: map[string]*consumerGroup{},
		quota:  memory.NewQuota(maxGroups),
	}
	co.wg.Go(func() { co.run(ctx) })

	return co
}

// close stops the maintenance and releases the groups' memory. No handler may be running.
func (co *coordinator) close() {
	co.cancel()
	co.wg.Wait()
	co.mu.Lock()
	defer co.mu.Unlock()

	for _, g := range co.groups {
		co.removeLocked(g)
	}
}

// awaitLoad blocks until the stored groups are indexed. Permissions depend on the index.
func (co *coordinator) awaitLoad(ctx context.Context) error {
	select {
	case <-co.loaded:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

// acquire returns a group, which stays registered until the caller releases it. If create is set, it
// adds a missing group, which release removes again unless it has been used.
func (co *coordinator) acquire(ctx context.Context, name string, create bool) (*consumerGroup, error) {
	if !validGroupName(name) {
		return nil, errGroupName
	}

	if err := co.awaitLoad(ctx); err != nil {
		return nil, err
	}

	co.mu.Lock()
	defer co.mu.Unlock()

	switch {
	case co.groups[name] != nil:
	case !create:
		return nil, errNoSuchGroup
	default:
		if err := co.makeRoomLocked(memory.OwnerFrom(ctx)); err != nil {
			return nil, err
		}
	}

	return co.acquireLocked(name), nil
}

// acquireLocked is like acquire, but adds a missing group regardless of the limit.
func (co *coordinator) acquireLocked(name string) *consumerGroup {
	g := co.groups[name]
	if g == nil {
		g = &consumerGroup{name: name, offsets: map[edge.TopicName]*groupOffset{}}
		g.charge = co.srv.broker.Memory().Groups().NewOwnedCharge(nil, memory.KindGroups)
		co.quota.Add(nil, 1)
		co.groups[name] = g
	}

	g.users++

	return g
}

// release ends the use of a group that acquire has returned.
func (co *coordinator) release(g *consumerGroup) {
	co.mu.Lock()
	defer co.mu.Unlock()

	g.users--
	if g.disposable() && time.Since(g.idleSince) >= emptyGroupRetention {
		co.removeLocked(g)
	}
}

// disposable reports whether nothing but the group's name would be lost with it.
func (g *consumerGroup) disposable() bool {
	return g.users == 0 && g.members.Vacant() && len(g.offsets) == 0
}

// makeRoomLocked removes disposable groups until owner may add one, or returns errTooManyGroups.
func (co *coordinator) makeRoomLocked(owner *memory.Owner) error {
	if co.quota.Fits(owner, 1) {
		return nil
	}

	for _, g := range co.groups {
		if g.disposable() {
			co.removeLocked(g)
			if co.quota.Fits(owner, 1) {
				return nil
			}
		}
	}

	err := co.srv.broker.Pressure().CheckQuota(co.quota, owner, 1, "Kafka consumer groups",
		"delete unused ones or lower kafka.group_expiry")

	return fmt.Errorf("%w: %w", errTooManyGroups, err)
}

func (co *coordinator) removeLocked(g *consumerGroup) {
	delete(co.groups, g.name)
	co.quota.Add(g.charge.Owner(), -1)
	g.charge.Release()
}

// each calls visit for every group, in the order of their names and without a lock.
func (co *coordinator) each(visit func(*consumerGroup)) {
	co.mu.Lock()
	var all []*consumerGroup
	for name := range co.groups {
		all = append(all, co.acquireLocked(name))
	}

	co.mu.Unlock()
	slices.SortFunc(all, func(a, b *consumerGroup) int { return strings.Compare(a.name, b.name) })

	for _, g := range all {
		visit(g)
		co.release(g)
	}
}

// update applies the timeouts of an acquired group, calls f with coordinator.mu held, and then
// adjusts the group's charge.
func (co *coordinator) update(g *consumerGroup, f func(now time.Time)) {
	co.mu.Lock()
	defer co.mu.Unlock()

	now := time.Now()
	occupied := !g.members.Vacant()
	if occupied {
		g.idleSince = now
	}

	g.members.Advance(now)
	f(now)
	if !occupied && !g.members.Vacant() {
		g.idleSince = now
	}

	bytes := groupBytes + int64(len(g.name)+len(g.offsets)*offsetBytes) + g.members.Bytes()
	g.charge.Set(bytes)
}

// reserve makes room for owner to grow a group by n bytes, or returns an error that wraps edge.ErrLimit.
// The group then belongs to owner. The caller releases the charge after the update.
func (co *coordinator) reserve(g *consumerGroup, owner *memory.Owner, n int64) (memory.Charge, error) {
	if n <= 0 {
		return memory.Charge{}, nil
	}

	room := co.srv.broker.Memory().Groups().NewOwnedCharge(owner, memory.KindGroups)
	if err := co.srv.broker.Grow(&room, n, "a consumer group"); err != nil {
		return room, err
	}

	co.mu.Lock()
	defer co.mu.Unlock()

	co.quota.Add(g.charge.Owner(), -1)
	co.quota.Add(owner, 1)
	g.charge.SetOwner(owner)

	return room, nil
}

// topics returns the topics on which a group has offsets, sorted by name.
func (co *coordinator) topics(g *consumerGroup) []edge.TopicName {
	co.mu.Lock()
	names := slices.Collect(maps.Keys(g.offsets))
	co.mu.Unlock()
	slices.SortFunc(names, func(a, b edge.TopicName) int {
		aBase, aIndex := a.Partition()
		bBase, bIndex := b.Partition()
		return cmp.Or(cmp.Compare(a.Tenant, b.Tenant), cmp.Compare(a.Namespace, b.Namespace),
			cmp.Compare(aBase.Local, bBase.Local), aIndex-bIndex)
	})

	return names
}

// withSubscriptions calls broker.Broker.WithTopic for the subscriptions of an existing topic.
func (co *coordinator) withSubscriptions(
	ctx context.Context, name edge.TopicName, f func(*topic.SubscriptionSet) error,
) error {
	return co.srv.broker.WithTopic(ctx, name, broker.MustExist, func(t *topic.Topic) error {
		return f(t.Subscriptions())
	})
}

// isGone reports whether err means that a subscription or its topic does not exist.
func isGone(err error) bool {
	return errors.Is(err, edge.ErrSubscriptionNotFound) || codeOf(err) == errUnknownTopicOrPartition
}

// delete deletes the subscriptions in a view of an acquired group that has no members on these
// topics, or returns errGroupInUse. It blocks on the store. It returns the unread messages
// that the deleted subscriptions held, also if it fails to delete the others. g.storeMu is held.
func (co *coordinator) delete(ctx context.Context, g *consumerGroup, v groupView) (released int64, err error) {
	var unrelated subgroups
	for _, r := range v.hidden {
		if !r.wantsAny(v.topics) {
			unrelated = append(unrelated, r.sub)
		}
	}

	isRelated := func(sub *group.Group) bool { return !slices.Contains(unrelated, sub) }
	co.update(g, func(time.Time) {
		hasMembers := slices.ContainsFunc(g.members, func(sub *group.Group) bool {
			return isRelated(sub) && sub.State() != group.Empty
		})
		g.deleting = !hasMembers
		if !g.deleting {
			err = errGroupInUse
		}
	})
	if err != nil {
		return 0, err
	}

	for _, name := range v.topics {
		var backlog int64
		if backlog, err = co.deleteOffset(ctx, g, name); err != nil {
			break
		}

		released += backlog
	}

	co.update(g, func(time.Time) {
		g.deleting = false
		if err == nil {
			g.members = slices.DeleteFunc(g.members, isRelated)
		}

		if len(g.members)+len(g.offsets) == 0 {
			g.idleSince = time.Time{} // release removes it
		}
	})

	return released, err
}

// deleteOffset deletes a group's subscription on one topic, and returns the unread messages that it held. It
// blocks on the store. g.storeMu is held.
func (co *coordinator) deleteOffset(
	ctx context.Context, g *consumerGroup, name edge.TopicName,
) (released int64, err error) {
	err = co.withSubscriptions(ctx, name, func(subs *topic.SubscriptionSet) error {
		released = subs.BacklogMessages(ctx, g.subscription())
		return subs.Delete(ctx, g.subscription(), false)
	})
	if err != nil && !isGone(err) {
		return 0, fmt.Errorf("delete group %q from topic %s: %w", g.name, name, err)
	}

	co.update(g, func(time.Time) { delete(g.offsets, name) })

	return released, nil
}

// hasMembers reports whether a group exists and has members.
func (co *coordinator) hasMembers(name string) bool {
	co.mu.Lock()
	defer co.mu.Unlock()

	g := co.groups[name]

	return g != nil && !g.members.Vacant()
}

// status describes the groups. It does not wait for the disk.
func (co *coordinator) status() []api.Group {
	list := []api.Group{}
	var ends map[edge.TopicName]int64
	co.each(func(g *consumerGroup) {
		if ends == nil {
			ends = map[edge.TopicName]int64{}
			for _, summary := range co.srv.broker.Summaries() {
				ends[summary.Name] = int64(summary.NextIndex)
			}
		}

		names := co.topics(g)
		co.update(g, func(now time.Time) {
			first := g.members.first()
			d := api.Group{
				Name: g.name, State: first.State().String(), Protocol: first.Protocol(), Generation: first.Generation(),
				Members: []api.Member{}, Offsets: []api.Offset{},
			}
			for _, sub := range g.members {
				for _, m := range sub.Members() {
					d.Members = append(d.Members, api.Member{ID: m.ID, ClientID: m.ClientID, Address: m.Host})
				}
			}

			for _, name := range names {
				o, ok := g.offsets[name]
				if end, exists := ends[name]; ok && exists {
					topic, partition := co.srv.kafkaName(name)
					d.Offsets = append(d.Offsets, api.Offset{
						Topic:     topic,
						Partition: partition,
						Offset:    o.offset,
						Lag:       max(0, end-max(0, o.offset)),
					})
				}
			}

			if expiry := co.srv.opts.GroupExpiry; expiry > 0 && g.members.Vacant() {
				for _, o := range g.offsets {
					d.ExpiresInSeconds = max(d.ExpiresInSeconds, 1, int64((expiry-now.Sub(o.idleSince))/time.Second))
				}
			}

			list = append(list, d)
		})
	})

	return list
}
