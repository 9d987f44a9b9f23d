package brokertest

import (
	"errors"
	"strings"

	"wayside/edge"
	"wayside/edge/broker"
	"wayside/edge/topic"
)

// TextCodec is a batch codec for entries of space-separated "key=value" messages. A message without
// "=" has no key, "-" marks a removed message, and the entry "sealed" cannot be decoded.
type TextCodec struct{}

func (TextCodec) Keys(data []byte, visit func(edge.MessageKey)) error {
	if string(data) == "sealed" {
		return errors.New("sealed")
	}

	for i, w := range strings.Split(string(data), " ") {
		if w == "-" {
			continue
		}

		key, value, has := strings.Cut(w, "=")
		visit(edge.MessageKey{Index: i, Key: []byte(key), HasKey: has, Tombstone: value == "" && has})
	}

	return nil
}

func (TextCodec) FilterBatch(data []byte, keep func(int) bool) ([]byte, error) {
	all := strings.Split(string(data), " ")
	for i := range all {
		if !keep(i) {
			all[i] = "-"
		}
	}

	return []byte(strings.Join(all, " ")), nil
}

// WithCompaction enables compaction with TextCodec.
func WithCompaction(o *broker.Options) { o.BatchCodec = TextCodec{} }

// Put publishes entries in TextCodec format. An entry with several messages is a batch.
func (k *Kit) Put(p *topic.Producer, entries ...string) (at []edge.Position) {
	k.Helper()

	for _, e := range entries {
		m := Message(e)
		m.Meta.Messages = int32(strings.Count(e, " ") + 1)
		m.Meta.Batch = m.Meta.Messages > 1
		res := Recv(k.T, Send(p, m))
		if res.Err != nil {
			k.Fatal(res.Err)
		}

		at = append(at, res.Position)
	}

	return at
}

// Compact starts a compaction and waits for it to finish.
func (k *Kit) Compact(t *topic.Topic) edge.CompactionStatus {
	k.Helper()
	if err := t.Compact(); err != nil {
		k.Fatal(err)
	}

	Eventually(k.T, "the compaction ends", func() bool { return !t.Compaction().Running })

	return t.Compaction()
}

// MustCompact is like Compact, but fails the test unless the compaction succeeds.
func (k *Kit) MustCompact(t *topic.Topic) {
	k.Helper()
	if st := k.Compact(t); st.Err != nil || !st.Ran {
		k.Fatalf("compaction: %+v", st)
	}
}

// CompactedReader returns the options of a reader of the compacted topic.
func CompactedReader(name string) edge.SubscribeOptions {
	return edge.SubscribeOptions{
		Name:          name,
		Type:          edge.Exclusive,
		Start:         &edge.Earliest,
		ReadCompacted: true,
		Epoch:         -1,
	}
}
