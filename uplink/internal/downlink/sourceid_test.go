package downlink

import (
	"fmt"
	"testing"
)

// Sequence IDs keep the order of a ledger's entries, and any entry ID has a name and a sequence ID.
func TestSequenceIDsKeepEntryOrder(t *testing.T) {
	last := int64(-1)
	for _, entry := range []int64{0, 1, 50_000, 1<<entryBits - 1} {
		for _, index := range []int{0, 1, lastPartIndex} {
			s := sourceID{entry: entry}.sequence(index)
			if s <= last {
				t.Errorf("entry %d, index %d: sequence ID %d follows %d", entry, index, s, last)
			}

			last = s
		}
	}

	for _, id := range []sourceID{{entry: -1}, {entry: 1 << entryBits}} {
		if id.sequence(0) < 0 || id.producer("x") == (sourceID{}).producer("x") {
			t.Errorf("%+v: sequence ID %d of producer %s", id, id.sequence(0), id.producer("x"))
		}
	}
}

// The name is stable across redeliveries, and differs by ledger, time span, partition, cluster and
// subscription.
func TestProducerNameIdentifiesSource(t *testing.T) {
	seen := map[string]string{}
	for what, name := range map[string]string{
		"first":  sourceID{ledger: 7, publishTime: 5}.producer(streamName("pulsar://a:1", "t", "s")),
		"ledger": sourceID{ledger: 8, publishTime: 5}.producer(streamName("pulsar://a:1", "t", "s")),
		"later": sourceID{ledger: 7, publishTime: producerNameSpan}.producer(streamName("pulsar://a:1", "t",
			"s")),
		"partition":    sourceID{ledger: 7, publishTime: 5}.producer(streamName("pulsar://a:1", "t-partition-1", "s")),
		"cloud":        sourceID{ledger: 7, publishTime: 5}.producer(streamName("pulsar://b:1", "t", "s")),
		"subscription": sourceID{ledger: 7, publishTime: 5}.producer(streamName("pulsar://a:1", "t", "r")),
	} {
		if other, ok := seen[name]; ok {
			t.Errorf("%s and %s are both %s", what, other, name)
		}

		seen[name] = what
	}

	a := (sourceID{ledger: 7, entry: 9, publishTime: 77})
	b := (sourceID{ledger: 7, entry: 1, publishTime: 5})
	if a.producer("x") != b.producer("x") {
		t.Error("messages of the same ledger and time span have different producer names")
	}
}

// The local topic recognizes a redelivered cloud entry by this producer name and sequence ID.
func TestGoldenDownlinkProducerName(t *testing.T) {
	id := sourceID{ledger: 7, entry: 9, publishTime: 1_700_000_000_000}
	name := id.producer(streamName("pulsar://cloud:6650", "persistent://public/default/t", "wayside.edge-1"))
	got := fmt.Sprint(name, " ", id.sequence(2), " ", id.property(2))
	if want := "wayside.down:9jqxt6Qi4bvSErTE:7.78703 9437186 cloud:7:9:2"; got != want {
		t.Errorf("got %q, want %q", got, want)
	}
}
