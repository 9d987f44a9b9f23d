package topic

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync/atomic"
	"time"

	"wayside/edge"
	"wayside/edge/catalog"
	"wayside/edge/internal/async"
	"wayside/edge/internal/cursor"
	"wayside/edge/internal/ratelimit"
)

// SubscriptionSet holds the subscriptions of a topic. Its exported methods address them by name, and
// block until their change is durable unless they say otherwise.
type SubscriptionSet struct {
	topic *Topic
	// wakes is an immutable copy of the values of subs, for readers that do not hold Topic.mu.
	wakes atomic.Pointer[[]*Subscription]

	// guarded by Topic.mu
	subs             map[string]*Subscription
	ending           []*Subscription // removed, but their read loop may still be running
	subscribeLimiter ratelimit.SubscribeLimiter
}

// makeSubscriptionLocked puts a new subscription into the topic, at the place that
// start gives to its cursor, paused until its first state is durable. t.mu is held.
func (ss *SubscriptionSet) makeSubscriptionLocked(o *edge.SubscribeOptions, start func(*cursor.Cursor, edge.LedgerList)) (*Subscription, error) {
	switch {
	case o.Durable && !o.AutoSubscribe:
		return nil, fmt.Errorf("%w: Subscription does not exist", edge.ErrSubscriptionNotFound)
	case !ss.topic.Reserved(o.Name) && len(ss.subs) >= catalog.EffectiveLimit(ss.topic.policies.Load().Subscriptions, ss.topic.env.cfg.SubscriptionsPerTopic):
		return nil, fmt.Errorf("%w: Exceed the maximum number of subscriptions of the topic: %s", edge.ErrNotAllowed, ss.topic.name)
	}
	if !o.Own {
		if err := ss.topic.env.Pressure.Refuse(ss.topic.account.Exceeded(subscriptionMemory(o.Name, o.Properties)), "a subscription"); err != nil {
			return nil, err
		}
	}
	spans := ss.topic.ledger.Ledgers()
	c := cursor.New(edge.CursorState{MarkDelete: spans.End()}, spans)
	c.SetProperties(o.Properties)
	start(c, spans)
	s := newSubscription(ss.topic, o.Name, o.Durable, c)
	s.accountLocked()
	s.compacted.cursor = ss.topic.initialCompactedCursor(o)
	s.fenced = make(chan struct{})
	ss.subs[o.Name] = s
	ss.setWakesLocked()
	return s, nil
}

// placeCursor places a new cursor, which stands at the end (protocol 3.12). Of one that is not
// durable the start's own entry is delivered; no start, or one beyond the end, goes by the
// initial position (watched on 4.0.7), but exactly one beyond the last entry is the end.
func placeCursor(o *edge.SubscribeOptions, c *cursor.Cursor, s edge.LedgerList) {
	switch {
	case !o.Durable && o.Start != nil && !s.End().Next().Less(*o.Start):
		c.Reset(s, *o.Start, nil)
	case o.Initial == edge.InitialEarliest:
		c.Reset(s, edge.Earliest, nil)
	}
}

// firstSave makes a new subscription durable, at the place where a rollback wants it,
// and lets others come. What fails leaves no trace.
func (s *Subscription) firstSave(ctx context.Context, o *edge.SubscribeOptions) error {
	var refused error
	if s.durable {
		refused = s.topic.env.RoleQuota.Acquire(ctx, catalog.Resource{s.topic.name, s.name})
	}
	err := refused
	if err == nil && o.Rollback > 0 {
		err = s.rollBack(o.Rollback)
	}
	if err == nil && s.durable {
		err = async.Wait(ctx, func(done func(error)) { s.topic.ledger.SaveCursor(s.name, s.save, done) })
	}
	s.mu.Lock()
	closed := s.closed
	failed := err != nil && closed == nil
	if failed {
		s.closeLocked(edge.ErrClosed, nil)
	}
	s.mu.Unlock()
	if failed {
		s.topic.subs.forget(s, s.durable && refused == nil)
	}
	s.unfence()
	switch {
	case closed != nil:
		return closed // with the topic: whatever is stored, the next to ask finds it
	case refused != nil:
		return refused
	case err != nil:
		return fmt.Errorf("%w: create subscription %s: %w", edge.ErrStorage, s.name, err)
	}
	return nil
}

// resume ends a pause: those who wait look again.
func (s *Subscription) unfence() {
	s.mu.Lock()
	pause := s.fenced
	s.fenced = nil
	s.mu.Unlock()
	close(pause)
}

func (s *Subscription) rollBack(by time.Duration) error {
	at := s.topic.env.cfg.Clock().Add(-by).UnixMilli()
	p, err := s.target(edge.SeekTarget{ByTime: true, Time: at}, false)
	if err != nil {
		return err
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.cursor.Reset(s.topic.ledger.Ledgers(), p, nil)
	return nil
}

// Subscriptions lists the durable subscriptions, sorted.
func (ss *SubscriptionSet) Subscriptions() []string {
	ss.topic.mu.Lock()
	defer ss.topic.mu.Unlock()
	durable := map[string]struct{}{}
	for name, s := range ss.subs {
		if s.durable {
			durable[name] = struct{}{}
		}
	}
	return slices.Sorted(maps.Keys(durable))
}

// CreateSubscription makes a durable subscription whose next entry is the one at the
// position, Earliest and Latest understood. It may wait. ErrExists if it is there.
func (ss *SubscriptionSet) CreateSubscription(ctx context.Context, name string, at edge.Position) error {
	return ss.CreateSubscriptionWith(ctx, name, at, nil)
}

// CreateSubscriptionWith is CreateSubscription with properties, as a subscriber gives them.
func (ss *SubscriptionSet) CreateSubscriptionWith(ctx context.Context, name string, at edge.Position, properties map[string]string) error {
	o := edge.SubscribeOptions{Name: name, Durable: true, AutoSubscribe: true, Properties: properties}
	if err := ss.checkSubscribe(ctx, &o); err != nil {
		return err
	}
	ss.topic.env.Host.Reclaim(subscriptionMemory(name, properties), ss.topic)
	o.Own = ss.topic.Reserved(name)
	ss.topic.mu.Lock()
	if ss.topic.closed != nil {
		defer ss.topic.mu.Unlock()
		return ss.topic.closed
	}
	ss.topic.used = time.Now() // also if it exists, so that reclaim does not wait for this caller
	if ss.subs[name] != nil {
		defer ss.topic.mu.Unlock()
		return fmt.Errorf("%w: Subscription already exists for topic", edge.ErrExists)
	}
	s, err := ss.makeSubscriptionLocked(&o, func(c *cursor.Cursor, s edge.LedgerList) { c.Reset(s, at, nil) })
	ss.topic.mu.Unlock()
	if err != nil {
		return err
	}
	return s.firstSave(ctx, &o)
}

// AutoSubscribes reports whether clients may make durable subscriptions by subscribing.
func (t *Topic) AutoSubscribes() bool {
	rule := cmp.Or(t.policies.Load().AutoSubscriptions, t.env.Catalog.Policies(catalog.BrokerScope).AutoSubscriptions)
	return rule == nil || rule.Allow
}

// EnsureSubscription makes a durable subscription at the earliest message if it is
// missing, and waits until it is made if somebody else does.
func (ss *SubscriptionSet) EnsureSubscription(ctx context.Context, name string) error {
	err := ss.CreateSubscription(ctx, name, edge.Earliest)
	if errors.Is(err, edge.ErrExists) {
		_, err = ss.subscription(ctx, name)
	}
	return err
}

// subscription finds one, once it is made and not being sought.
func (ss *SubscriptionSet) subscription(ctx context.Context, name string) (*Subscription, error) {
	for {
		ss.topic.mu.Lock()
		s := ss.subs[name]
		ss.topic.mu.Unlock()
		if s == nil {
			return nil, fmt.Errorf("%w: Subscription %s not found for topic %s", edge.ErrSubscriptionNotFound, name, ss.topic.name)
		}
		s.mu.Lock()
		pause := s.fenced
		s.mu.Unlock()
		if pause == nil {
			return s, nil
		}
		select {
		case <-pause:
		case <-ctx.Done():
			return nil, ctx.Err()
		}
	}
}

// SubscriptionUse describes how recently a subscription had consumers.
type SubscriptionUse struct {
	Name      string
	Connected bool
	// LastLeft is when its last consumer left. It is zero if it had none since the topic was loaded.
	LastLeft time.Time
}

// ExpirableSubscriptions lists the subscriptions to which an expiration policy applies: the durable
// ones that belong to clients.
func (ss *SubscriptionSet) ExpirableSubscriptions() (list []SubscriptionUse) {
	for _, s := range *ss.wakes.Load() {
		if s.durable && s.name != edge.CompactionSubscription && !ss.topic.Reserved(s.name) {
			s.mu.Lock()
			list = append(list, SubscriptionUse{s.name, len(s.consumers) > 0, s.lastDisconnect})
			s.mu.Unlock()
		}
	}
	return list
}
