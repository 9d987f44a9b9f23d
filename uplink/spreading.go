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

// assignmentKey is where it is kept how topics are spread, by route and topic, among the
// store's values.
const assignmentKey = "uplink/spread/"

func loadAssignments(o *Options) (map[streamKey]*shard.Assignment, error) {
	all := map[streamKey]*shard.Assignment{}
	if o.Store == nil {
		return all, nil
	}
	err := o.Store.ScanValues(assignmentKey, func(key string, value []byte) bool {
		place, found := strings.CutPrefix(key, assignmentKey)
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
		all[streamKey{route: route, topic: name}] = s
		return true
	})
	if err != nil {
		return nil, fmt.Errorf("read how topics are spread: %w", err)
	}
	return all, nil
}

// get is how a topic goes on a route to a target.
func (a *assignmentStore) get(key streamKey, target edge.TopicName) *shard.Assignment {
	a.u.mu.Lock()
	defer a.u.mu.Unlock()
	s := a.byStream[key]
	if s == nil {
		s = shard.NewAssignment(target.String())
		a.byStream[key] = s
	}
	s.SetTarget(target.String())
	return s
}

// nextIndex is that of the next message.
func nextIndex(t *topic.Topic) uint64 {
	open := t.Ledgers().Open
	return uint64(open.MessagesBefore + open.Messages)
}

// createCursors makes the cursors of a stretch, if they are not there.
func (a *assignmentStore) createCursors(t *topic.Topic, r *route.Rule, st shard.Range, at edge.Position) error {
	for k := range st.Width() {
		name := r.UplinkSubscription() + shard.ID{st.Lane, k}.Suffix()
		if err := t.Subscriptions().Create(a.u.run, name, at); err != nil && !errors.Is(err, edge.ErrExists) {
			return err
		}
	}
	return nil
}

// save makes a spread durable, however often that has to be tried: whether it is
// there after a failure nobody knows. It returns false when the uplink ends before.
func (a *assignmentStore) save(key streamKey, s *shard.Assignment) bool {
	for {
		err := a.u.putValue(a.u.run, assignmentKey+key.route+"/"+key.topic.String(), s.Encode())
		if err == nil {
			return true
		}
		if a.u.run.Err() != nil {
			return false
		}
		a.u.opts.Logger.Error("it cannot be kept how a topic is spread, trying again", "topic", key.topic.String(), "route", key.route, "error", err)
		if !sleep(a.u.run, saveRetry) {
			return false
		}
	}
}

// sleep returns false when ctx ends before the time is over.
func sleep(ctx context.Context, d time.Duration) bool {
	t := time.NewTimer(d)
	defer t.Stop()
	select {
	case <-t.C:
		return true
	case <-ctx.Done():
		return false
	}
}

// repartition divides what is not settled, when the last strand has left.
func (a *assignmentStore) repartition(key streamKey, r *route.Rule, s *shard.Assignment) {
	defer a.u.requestRescan()
	for !a.tryRepartition(key, r, s) {
		if !sleep(a.u.run, attachRetry) {
			return
		}
	}
}

func (a *assignmentStore) tryRepartition(key streamKey, r *route.Rule, s *shard.Assignment) bool {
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
			err = a.createCursors(t, r, w[i], edge.Earliest)
		}
	}
	if err == nil {
		err = a.u.putValue(a.u.run, assignmentKey+key.route+"/"+key.topic.String(), value)
	}
	if err != nil {
		a.u.opts.Logger.Warn("a topic cannot be divided by the cloud's partitions, trying again",
			"topic", key.topic.String(), "route", key.route, "error", err)
		return false
	}
	s.FinishRepartition(w)
	return true
}

// remove removes what is stored of a topic that is gone.
func (a *assignmentStore) remove(key streamKey, s *shard.Assignment) {
	if s.MarkDeleted() && a.u.opts.Store != nil {
		a.u.opts.Store.PutValue(assignmentKey+key.route+"/"+key.topic.String(), nil, func(error) {}) // else its birth tells
	}
}
