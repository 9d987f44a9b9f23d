package broker_test

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"wayside/edge"
	"wayside/edge/broker"
	"wayside/edge/internal/compaction"
)

// damageCopy corrupts the compacted ledger's copy of the entry at origin. The ledger must not be open.
func (k *kit) damageCopy(origin edge.Position) {
	k.Helper()
	var hidden []edge.TopicName
	eventually(k.T, "one compacted ledger is left", func() bool {
		hidden = nil
		for _, r := range k.store.Summaries() {
			if r.Name.Domain != edge.Persistent {
				hidden = append(hidden, r.Name)
			}
		}
		return len(hidden) == 1
	})
	l, err := k.store.OpenLog(hidden[0], nil)
	k.must(err)
	found := false
	k.must(l.Scan(edge.Range{First: edge.Earliest, Last: edge.Latest}, func(p edge.Position, f edge.EntryMetadata) bool {
		if found = f.Source.Position == origin; found {
			k.store.Damage(hidden[0], p)
		}
		return !found
	}))
	closed := make(chan error, 1)
	l.Close(func(err error) { closed <- err })
	k.must(recv(k.T, closed))
	if !found {
		k.Fatalf("no copy of %v", origin)
	}
}

func TestDamagedCompactedLedgerIsRepairedFromOriginals(t *testing.T) {
	t.Parallel()
	entries := []string{"a=1", "gone=1", "keyless", "b=1 c=1", "d=1", "c=2", "e=1", "gone="}
	want := []string{"a=1", "b=1 -", "d=1", "c=2", "e=1"}
	for _, c := range []struct {
		name              string
		copies, originals []int // indexes of the damaged entries
		compact           bool
	}{
		{name: "by a reader", copies: []int{3, 6}},
		{name: "by a compaction", copies: []int{0, 3}, compact: true},
		{name: "keeping copies of damaged originals", copies: []int{3}, originals: []int{0, 4, 6, 2}, compact: true},
	} {
		t.Run(c.name, func(t *testing.T) {
			k := newKit(t, compacting)
			topic := k.topic("t")
			p, _ := k.producer(topic, edge.ProducerOptions{})
			at := k.put(p, entries...)
			k.mustCompact(topic)
			k.put(p, "f=1", "f=2")
			k.restart(compacting)
			for _, i := range c.copies {
				k.damageCopy(at[i])
			}
			for _, i := range c.originals {
				k.store.Damage(k.name("t"), at[i])
			}
			topic = k.topic("t")
			want := append(slices.Clone(want), "f=1", "f=2")
			if c.compact {
				k.mustCompact(topic)
				want = slices.Delete(want, 5, 6)
			}
			for range 2 {
				if got := k.readAll(topic, compactedReader("r")); !slices.Equal(got, want) {
					t.Fatalf("got %q, want %q", got, want)
				}
				k.restart(compacting)
				topic = k.topic("t")
			}
		})
	}
}

func TestCompactedRepairKeepsCopiesOfTrimmedEntries(t *testing.T) {
	t.Parallel()
	keepNothing := func(o *broker.Options) { compacting(o); o.KeepAcked = 0 }
	k := newKit(t, keepNothing)
	topic := k.topic("t")
	p, _ := k.producer(topic, edge.ProducerOptions{})
	trimmed := k.put(p, "a=1", "b=1", "c=1")
	k.mustCompact(topic)
	k.trimmed(topic)
	k.subscribe(topic, subscription("retains", edge.Exclusive))
	at := k.put(p, "c=2", "d=1")
	k.mustCompact(topic)
	k.restart(keepNothing)
	k.damageCopy(trimmed[0])
	k.damageCopy(at[0])
	topic = k.topic("t")
	k.mustCompact(topic)
	if got, want := k.readAll(topic, compactedReader("r")), []string{"b=1", "c=2", "d=1"}; !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
	if lost := k.broker.Stats().Lost; lost != 1 {
		t.Errorf("%d losses counted, want 1", lost)
	}
}

func TestCompactedRepairWithMoreKeysThanTheTableHolds(t *testing.T) {
	t.Parallel()
	k := newKit(t, compacting)
	topic := k.topic("t")
	p, _ := k.producer(topic, edge.ProducerOptions{})
	at := k.put(p, "first=1", "gone=1")
	for i := range compaction.MaxKeysPerRound/1000 + 2 {
		batch := make([]string, 1000)
		for j := range batch {
			batch[j] = fmt.Sprintf("%d.%d=1", i, j)
		}
		k.put(p, strings.Join(batch, " "))
	}
	last := k.put(p, "gone=", "last=1")[1]
	k.mustCompact(topic)
	want := k.readAll(topic, compactedReader("r"))
	k.restart(compacting)
	k.damageCopy(at[0])
	k.damageCopy(last)
	topic = k.topic("t")
	k.mustCompact(topic)
	if got := k.readAll(topic, compactedReader("r")); !slices.Equal(got, want) {
		t.Errorf("got %d entries, want the same %d as before the damage", len(got), len(want))
	}
}

func TestCompactedReaderSkipsDamageThatCannotBeRepaired(t *testing.T) {
	t.Parallel()
	k := newKit(t, compacting)
	topic := k.topic("t")
	p, _ := k.producer(topic, edge.ProducerOptions{})
	at := k.put(p, "a=1", "b=1")
	k.mustCompact(topic)
	k.restart(compacting)
	k.damageCopy(at[0])
	topic = k.topic("t")
	refuse := func(m *edge.Message) bool { return m.Meta.Source != nil }
	k.hooks.refuse.Store(&refuse)
	if got := k.readAll(topic, compactedReader("r")); !slices.Equal(got, []string{"b=1"}) || k.broker.Stats().Lost == 0 {
		t.Errorf("got %q with %d losses counted", got, k.broker.Stats().Lost)
	}
	k.hooks.refuse.Store(nil)
	k.mustCompact(topic)
	if got := k.readAll(topic, compactedReader("r")); !slices.Equal(got, []string{"a=1", "b=1"}) {
		t.Errorf("after the next compaction: %q", got)
	}
}
