package uplink

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"wayside/edge"
	"wayside/edge/topic"
	"wayside/uplink/internal/route"
	"wayside/uplink/internal/shard"
)

// spreadKey is where it is kept how topics are spread, by route and topic, among the
// store's values.
const spreadKey = "uplink/spread/"

func loadSpreads(o *Options) (map[line]*shard.Assignment, error) {
	all := map[line]*shard.Assignment{}
	if o.Store == nil {
		return all, nil
	}
	err := o.Store.ScanValues(spreadKey, func(key string, value []byte) bool {
		place, found := strings.CutPrefix(key, spreadKey)
		if !found {
			return false
		}
		route, topic, _ := strings.Cut(place, "/")
		name, err := edge.ParseTopicName(topic)
		var s *shard.Assignment
		if err == nil {
			s, err = shard.Decode(value)
		}
		if err != nil {
			o.Logger.Error("how a topic is spread over the cloud's partitions cannot be read: what is open there may double",
				"route", route, "topic", topic, "error", err)
			return true
		}
		all[line{route: route, topic: name}] = s
		return true
	})
	if err != nil {
		return nil, fmt.Errorf("read how topics are spread: %w", err)
	}
	return all, nil
}

// spreadOf is how a topic goes on a route to a target.
func (a *assignmentStore) spreadOf(key line, target edge.TopicName) *shard.Assignment {
	a.u.mu.Lock()
	defer a.u.mu.Unlock()
	s := a.spreads[key]
	if s == nil {
		s = shard.NewAssignment(target.String())
		a.spreads[key] = s
	}
	s.SetTarget(target.String())
	return s
}

// nextIndex is that of the next message.
func nextIndex(t *topic.Topic) uint64 {
	open := t.Ledgers().Open
	return uint64(open.MessagesBefore + open.Messages)
}

// subscribeStrands makes the cursors of a stretch, if they are not there.
func (a *assignmentStore) subscribeStrands(t *topic.Topic, r *route.Rule, st shard.Range, at edge.Position) error {
	for k := range st.Width() {
		name := r.UplinkSubscription() + shard.ID{st.Lane, k}.Suffix()
		if err := t.CreateSubscription(a.u.run, name, at); err != nil && !errors.Is(err, edge.ErrExists) {
			return err
		}
	}
	return nil
}

// keepSpread makes a spread durable, however often that has to be tried: whether it is
// there after a failure nobody knows. It returns false when the uplink ends before.
func (a *assignmentStore) keepSpread(key line, s *shard.Assignment) bool {
	for {
		err := a.u.keep(a.u.run, spreadKey+key.route+"/"+key.topic.String(), s.Encode())
		if err == nil {
			return true
		}
		if a.u.run.Err() != nil {
			return false
		}
		a.u.o.Logger.Error("it cannot be kept how a topic is spread, trying again", "topic", key.topic.String(), "route", key.route, "error", err)
		if !wait(a.u.run, saveRetry) {
			return false
		}
	}
}

// wait returns false when ctx ends before the time is over.
func wait(ctx context.Context, d time.Duration) bool {
	t := time.NewTimer(d)
	defer t.Stop()
	select {
	case <-t.C:
		return true
	case <-ctx.Done():
		return false
	}
}

// turn divides what is not settled, when the last strand has left.
func (a *assignmentStore) turn(key line, r *route.Rule, s *shard.Assignment) {
	defer a.u.lookAgain()
	for !a.divide(key, r, s) {
		if !wait(a.u.run, attachRetry) {
			return
		}
	}
}

func (a *assignmentStore) divide(key line, r *route.Rule, s *shard.Assignment) bool {
	t, err := a.u.broker.Open(a.u.run, key.topic, false)
	if errors.Is(err, edge.ErrTopicNotFound) {
		s.FinishRepartition(nil)
		return true
	}
	w, value := s.Repartitioned()
	if err == nil && len(w) > shard.MaxRanges {
		err = fmt.Errorf("%d ranges, %d are possible", len(w), shard.MaxRanges)
	}
	for i := range w {
		if err == nil {
			err = a.subscribeStrands(t, r, w[i], edge.Earliest)
		}
	}
	if err == nil {
		err = a.u.keep(a.u.run, spreadKey+key.route+"/"+key.topic.String(), value)
	}
	if err != nil {
		a.u.o.Logger.Warn("a topic cannot be divided by the cloud's partitions, trying again",
			"topic", key.topic.String(), "route", key.route, "error", err)
		return false
	}
	s.FinishRepartition(w)
	return true
}

// deleteSpread removes what is stored of a topic that is gone.
func (a *assignmentStore) deleteSpread(key line, s *shard.Assignment) {
	if s.MarkDeleted() && a.u.o.Store != nil {
		a.u.o.Store.PutValue(spreadKey+key.route+"/"+key.topic.String(), nil, func(error) {}) // else its birth tells
	}
}
