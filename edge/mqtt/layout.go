package mqtt

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"math"
	"slices"

	"wayside/edge"
	"wayside/edge/broker"
	"wayside/edge/catalog"
	"wayside/edge/internal/async"
	"wayside/edge/topic"
)

// layoutKey is the store's value that holds the layout of the last Server.
const layoutKey = "mqtt/logs"

// layout is the logs and mappings of a Server, in their order. The last element is the default log.
type layout []layoutEntry

type layoutEntry struct {
	Filter string `json:"filter,omitempty"`
	Topic  string `json:"topic"`
}

func encodeLayout(o *Options) []byte {
	var l layout
	for _, m := range o.Mappings {
		l = append(l, layoutEntry{Filter: m.Filter, Topic: m.Topic.String()})
	}
	value, _ := json.Marshal(append(l, layoutEntry{Topic: o.Topic.String()})) // strings cannot fail
	return value
}

// decodeLayout returns options with a stored layout, or false if there is none.
func decodeLayout(value []byte) (Options, bool) {
	o := DefaultOptions()
	var l layout
	if json.Unmarshal(value, &l) != nil || len(l) == 0 {
		return o, false
	}
	for _, entry := range l {
		name, err := edge.ParseTopicName(entry.Topic)
		if err != nil {
			return o, false
		}
		if entry.Filter == "" {
			o.Topic = name
		} else {
			o.Mappings = append(o.Mappings, Mapping{Filter: entry.Filter, Topic: name})
		}
	}
	return o, true
}

// Disable deletes the subscriptions that an earlier Server has left on the broker, which would keep
// their topics' messages forever. It first routes their backlog, which a crash leaves. Call it at
// startup instead of New. Sessions and retained messages stay in the store.
func Disable(ctx context.Context, b *broker.Broker, store edge.Store) error {
	return replaceLayout(ctx, b, store, nil)
}

// replaceLayout retires the stored layout if it differs from that of o, and stores the new one. o is
// nil if MQTT is disabled.
func replaceLayout(ctx context.Context, b *broker.Broker, store edge.Store, o *Options) error {
	var stored, wanted []byte
	var logs []edge.TopicName
	if o != nil {
		wanted, logs = encodeLayout(o), o.Topics()
	}
	for _, name := range logs {
		if _, partitioned := b.Catalog().Partitions(name); partitioned {
			return fmt.Errorf("topic %s cannot store MQTT messages, because it is partitioned; choose another one", name)
		}
	}
	err := store.ScanValues(layoutKey, func(_ string, value []byte) bool {
		stored = bytes.Clone(value)
		return false
	})
	if err != nil || bytes.Equal(stored, wanted) {
		return err
	}
	if former, ok := decodeLayout(stored); ok {
		if err := retireLayout(ctx, b, store, &former, logs); err != nil {
			return err
		}
	}
	return async.Wait(ctx, func(done func(error)) { store.PutValue(layoutKey, wanted, done) })
}

// retireLayout routes the backlog of a former layout, and deletes the routers' subscriptions except on
// the logs to keep.
func retireLayout(ctx context.Context, b *broker.Broker, store edge.Store, former *Options, keep []edge.TopicName) error {
	var logs []*topic.Topic
	for _, name := range former.Topics() {
		if !b.Exists(name) {
			continue
		}
		t, err := b.Open(catalog.WithSystemTopic(ctx), name, false)
		if err != nil {
			return fmt.Errorf("open topic %s, which has stored MQTT messages: %w", name, err)
		}
		logs = append(logs, t)
	}
	backlog := func(t *topic.Topic) int64 { return t.Subscriptions().BacklogMessages(ctx, Subscription) }
	var replayErr error
	if slices.ContainsFunc(logs, func(t *topic.Topic) bool { return backlog(t) > 0 }) {
		replayErr = replayBacklog(ctx, b, store, *former)
	}
	for _, t := range logs {
		if slices.Contains(keep, t.Name()) {
			continue
		}
		if n := backlog(t); n > 0 {
			b.Options().Logger.Error("messages of a topic that MQTT no longer uses may not reach its subscribers or be retained",
				"topic", t.Name().String(), "messages", n, "err", replayErr)
		}
		if err := t.Subscriptions().DeleteSystem(ctx, Subscription); err != nil && !errors.Is(err, edge.ErrSubscriptionNotFound) {
			return fmt.Errorf("delete subscription %s of %s: %w", Subscription, t.Name(), err)
		}
	}
	return nil
}

// replayBacklog runs a server without clients until the logs of o are routed into the queues and the
// retained messages. It leaves quotas, permissions, wills and expiry to the next real server.
func replayBacklog(ctx context.Context, b *broker.Broker, store edge.Store, o Options) error {
	o.Logger, o.QueueQuota, o.RetainedQuota = b.Options().Logger, math.MaxInt64, math.MaxInt64
	s := newServer(b, store, o)
	s.replayOnly = true
	err := s.restore()
	return errors.Join(err, s.abort(ctx))
}
