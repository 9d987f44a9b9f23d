package inproc_test

import (
	"strings"
	"testing"

	"wayside/edge"
	"wayside/edge/broker"
	"wayside/edge/edgetest"
	"wayside/edge/inproc"
	"wayside/wire"
	"wayside/wire/pulsarpb"
)

func build(t *testing.T, meta *pulsarpb.MessageMetadata) []byte {
	t.Helper()
	meta.ProducerName = new("origin")
	meta.SequenceId = new(uint64(7))
	meta.PublishTime = new(uint64(1000))
	data, err := wire.Build(meta, []byte("payload"))
	if err != nil {
		t.Fatal(err)
	}

	return data
}

func TestEntryMetadataIgnoresInconsistentChunks(t *testing.T) {
	for _, c := range []struct {
		uuid string
		id   int32
		want edge.Chunk
	}{
		{"u", 2, edge.Chunk{UUID: "u", ID: 2, Total: 3}},
		{"u", 3, edge.Chunk{}},
		{"u", -1, edge.Chunk{}},
		{strings.Repeat("u", 1025), 0, edge.Chunk{}},
	} {
		m, err := wire.ParseMessage(build(t, &pulsarpb.MessageMetadata{
			Uuid:             &c.uuid,
			ChunkId:          &c.id,
			NumChunksFromMsg: new(int32(3)),
		}))
		if err != nil {
			t.Fatal(err)
		}

		if got := inproc.EntryMetadata(&m).Chunk; got != c.want {
			t.Errorf("chunk %d with a UUID of %d bytes: got %+v, want %+v", c.id, len(c.uuid), got, c.want)
		}
	}
}

func TestProducerStoresAndDeduplicates(t *testing.T) {
	store := edgetest.NewMemStore()
	defer store.Close()

	b, err := broker.New(store, broker.DefaultOptions())
	if err != nil {
		t.Fatal(err)
	}
	defer b.Close(t.Context())

	topic, err := b.Open(t.Context(), edge.TopicName{
		Domain:    edge.Persistent,
		Tenant:    "public",
		Namespace: "default",
		Local:     "t",
	}, true)
	if err != nil {
		t.Fatal(err)
	}

	p, err := inproc.NewProducer(t.Context(), b, topic,
		edge.ProducerOptions{Name: "local", UserProvided: true, Deduplicate: true}, inproc.Peer{})
	if err != nil {
		t.Fatal(err)
	}
	defer p.Close()

	m, err := p.NewMessage(build(t, &pulsarpb.MessageMetadata{}))
	if err != nil {
		t.Fatal(err)
	}

	meta := m.Meta
	if meta.Producer != "local" || meta.SequenceID != 7 || meta.Messages != 1 || meta.PublishTime != 1000 ||
		meta.ReceiveTime == 0 {
		t.Errorf("unexpected metadata %+v", meta)
	}

	for _, duplicate := range []bool{false, true} {
		if receipt, err := p.Publish(t.Context(), m); err != nil || receipt.Duplicate != duplicate {
			t.Errorf("Publish = %+v, %v; want Duplicate = %v", receipt, err, duplicate)
		}
	}

	if entries, _, _ := topic.Ledgers().Totals(); entries != 1 {
		t.Errorf("topic has %d entries, want 1", entries)
	}
}

func TestInboxAllocatesOnceForEachQueueOfASteadyLoad(t *testing.T) {
	inbox := inproc.NewInbox(1<<20, make(chan struct{}, 1))
	allocations := testing.AllocsPerRun(100, func() {
		for range 1000 {
			inbox.Deliver(edge.Delivery{})
		}

		if queue, _ := inbox.Take(); len(queue) != 1000 {
			t.Fatalf("took %d deliveries, want 1000", len(queue))
		}
	})
	if allocations > 1 {
		t.Errorf("%v allocations for each queue, want 1", allocations)
	}
}
