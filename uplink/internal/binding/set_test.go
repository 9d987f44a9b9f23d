package binding

import (
	"context"
	"errors"
	"log/slog"
	"testing"

	"wayside/edge"
	"wayside/edge/broker"
	"wayside/edge/edgetest"
	"wayside/uplink/internal/route"
)

// observedStore calls onRead after it has read the cursors of a topic that is not loaded.
type observedStore struct {
	edge.Store
	onRead func()
}

func (s *observedStore) Cursors(name edge.TopicName) (map[string]edge.CursorState, error) {
	defer s.onRead()

	return s.Store.Cursors(name)
}

// newSet returns a Set without routes.
func newSet(t *testing.T) (*Set, *observedStore) {
	store := &observedStore{edgetest.NewMemStore(), func() {}}
	o := broker.DefaultOptions()
	o.AutoCreateNamespaces = true
	b, err := broker.New(store, o)
	if err != nil {
		t.Fatal(err)
	}

	t.Cleanup(func() {
		if err := errors.Join(b.Close(context.Background()), store.Close()); err != nil {
			t.Error(err)
		}
	})
	none := &route.Table{}

	return &Set{
		Broker: b, Routes: func() *route.Table { return none }, Logger: slog.New(slog.DiscardHandler),
		Unpause: func(context.Context, string) error { return nil },
	}, store
}

func topicName(t *testing.T, text string) edge.TopicName {
	name, err := edge.ParseTopicName(text)
	if err != nil {
		t.Fatal(err)
	}

	return name
}

// A non-persistent topic ends when it is unloaded, without a call of TopicDeleted.
func TestNonPersistentTopicsAreNotRemembered(t *testing.T) {
	s, _ := newSet(t)
	_, err := s.Bindings(t.Context(), topicName(t, "non-persistent://public/default/t"))
	if err != nil || len(s.topics) > 0 {
		t.Errorf("got %v and %d remembered topics, want none", err, len(s.topics))
	}
}

func TestInvalidationDuringBindIsNotLost(t *testing.T) {
	s, store := newSet(t)
	name := topicName(t, "t")
	reads := 0
	store.onRead = func() {
		if reads++; reads == 1 {
			s.Invalidate(name)
		}
	}

	for range 3 {
		if _, err := s.Bindings(t.Context(), name); err != nil {
			t.Fatal(err)
		}
	}

	if reads != 2 {
		t.Errorf("the cursors were read %d times, want 2", reads)
	}
}

// After a crash in the other order, a later route would send the stored messages again.
func TestTargetIsRecordedBeforeItsCursorIsDeleted(t *testing.T) {
	s, _ := newSet(t)
	const target = "persistent://public/default/cloud"
	topic, err := s.Broker.Open(t.Context(), topicName(t, "t"), true)
	if err == nil {
		properties := map[string]string{labelProperty: (&label{Route: "r", Target: target}).encode()}
		err = topic.Subscriptions().CreateWithProperties(t.Context(), route.SubscriptionPrefix+"r",
			edge.Earliest, properties)
	}

	if err != nil {
		t.Fatal(err)
	}

	s.Forget = func(edge.TopicName, string) {
		if _, ok := deletedTargets(topic)[target]; !ok {
			t.Error("the deletion has begun before the target was recorded")
		}
	}
	if r, err := s.Delete(t.Context(), "r"); err != nil || r.Topics != 1 {
		t.Errorf("got %+v, %v; want one topic", r, err)
	}
}
