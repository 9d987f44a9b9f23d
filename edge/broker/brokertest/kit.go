package brokertest

import (
	"context"
	"errors"
	"strings"
	"testing"
	"time"

	"wayside/edge"
	"wayside/edge/broker"
	"wayside/edge/catalog"
	"wayside/edge/memory"
	"wayside/edge/topic"
)

// Kit is a broker on a Store.
type Kit struct {
	*testing.T
	Store  Store
	Hooks  *Hooks
	Broker *broker.Broker
}

// New starts a broker on a new store, and stops it when the test ends. change adjusts the options and may be nil.
func New(t *testing.T, change func(*broker.Options)) *Kit {
	t.Helper()
	return NewOn(t, NewStore(t), change)
}

// NewOn is like New, with the given store. The Kit closes the store.
func NewOn(t *testing.T, store Store, change func(*broker.Options)) *Kit {
	t.Helper()
	k := &Kit{T: t, Store: store, Hooks: &Hooks{}}
	k.Start(change)
	t.Cleanup(k.Stop)

	return k
}

// Start starts a broker on k.Store. change adjusts the options and may be nil.
func (k *Kit) Start(change func(*broker.Options)) {
	k.Helper()
	o := broker.DefaultOptions()
	o.FailoverDelay = 10 * time.Millisecond
	o.MaintenanceInterval = time.Hour // tests call RunMaintenance
	if change != nil {
		change(&o)
	}

	if o.Memory == nil {
		o.Memory = memory.NewLimiter(32 << 20)
	}

	var err error
	if k.Broker, err = broker.New(hookedStore{k.Store, k.Hooks}, o); err != nil {
		k.Fatal(err)
	}
}

// Stop closes the broker and the store, and fails the test if memory has leaked.
func (k *Kit) Stop() {
	k.Helper()
	k.Hooks.Read.Store(nil)
	k.Store.Release()
	if err := k.Broker.Close(context.Background()); err != nil {
		k.Error(err)
	}

	if err := k.Store.Close(); err != nil {
		k.Error(err)
	}

	for _, s := range []memory.Pool{memory.PoolPublish, memory.PoolRead, memory.PoolSubscription, memory.PoolCache} {
		if used, _ := k.Broker.Memory().Usage(s); used != 0 {
			k.Errorf("%d bytes of pool %d were not released", used, s)
		}
	}

	objects, _ := k.Broker.Memory().Objects().Usage()
	if metadata, _ := k.Broker.Memory().Metadata().Usage(); objects != metadata {
		k.Errorf("%d bytes of objects were not released", objects-metadata)
	}
}

// Restart stops the broker and starts a new one on the same data.
func (k *Kit) Restart(change func(*broker.Options)) {
	k.Helper()
	k.Stop()
	k.Store = k.Store.Reopen()
	k.Start(change)
}

// TopicName parses a topic name.
func (k *Kit) TopicName(name string) edge.TopicName {
	k.Helper()
	n, err := edge.ParseTopicName(name)
	if err != nil {
		k.Fatal(err)
	}

	return n
}

// Topic opens a topic, and creates it if necessary.
func (k *Kit) Topic(name string) *topic.Topic {
	k.Helper()
	t, err := k.Broker.Open(k.Context(), k.TopicName(name), broker.CreateIfMissing)
	if err != nil {
		k.Fatal(err)
	}

	return t
}

// Reopened opens *t again if err says that it was unloaded, as a front end does. Under memory
// pressure, the broker unloads an idle topic at any moment.
func (k *Kit) Reopened(t **topic.Topic, err error) bool {
	k.Helper()
	if !errors.Is(err, edge.ErrUnloaded) {
		return false
	}

	*t = k.Topic((*t).Name().String())

	return true
}

// ObjectBytes returns the memory that is charged for objects such as topics and subscriptions.
func (k *Kit) ObjectBytes() int64 {
	used, _ := k.Broker.Memory().Objects().Usage()
	return used
}

// WantMemoryRefusal fails the test unless err is a refusal that names limits.memory.
func WantMemoryRefusal(t *testing.T, err error) {
	t.Helper()
	if !errors.Is(err, edge.ErrLimit) || !strings.Contains(err.Error(), "limits.memory") {
		t.Fatalf("got %v, want ErrLimit with a reason that names limits.memory", err)
	}
}

// Problem returns the message of the health problem with the given code, or "".
func (k *Kit) Problem(code string) string {
	for _, p := range k.Broker.Health() {
		if p.Code == code {
			return p.Message
		}
	}

	return ""
}

// SetPolicies updates the policies of a namespace or topic.
func (k *Kit) SetPolicies(of string, change func(*catalog.Policies)) {
	k.Helper()
	err := k.Broker.UpdatePolicies(k.Context(), of, func(p *catalog.Policies) error { change(p); return nil })
	if err != nil {
		k.Fatal(err)
	}
}

// DefaultNamespace is the namespace of topics with a short name.
const DefaultNamespace = "public/default"

// Barrier waits until the store has completed all earlier operations on the topic.
func Barrier(t *testing.T, k *Kit, topic *topic.Topic) {
	t.Helper()
	p, _ := k.Producer(topic, edge.ProducerOptions{})
	done := make(chan struct{})
	p.Close(func() { close(done) })
	<-done
}

// Must ends the test if err is not nil.
func (k *Kit) Must(err error) {
	k.Helper()
	if err != nil {
		k.Fatal(err)
	}
}
