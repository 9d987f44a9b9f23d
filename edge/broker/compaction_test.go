package broker_test

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	"wayside/edge"
	"wayside/edge/broker"
	"wayside/edge/catalog"
	"wayside/edge/internal/compaction"
	"wayside/edge/topic"
)

// textCodec is a batch codec for entries of space-separated "key=value" messages. A message without
// "=" has no key, "-" marks a removed message, and the entry "sealed" cannot be decoded.
type textCodec struct{}

func (textCodec) Keys(data []byte, visit func(edge.MessageKey)) error {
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

func (textCodec) FilterBatch(data []byte, keep func(int) bool) ([]byte, error) {
	all := strings.Split(string(data), " ")
	for i := range all {
		if !keep(i) {
			all[i] = "-"
		}
	}
	return []byte(strings.Join(all, " ")), nil
}

func withCompaction(o *broker.Options) { o.BatchCodec = textCodec{} }

// put publishes entries in textCodec format. An entry with several messages is a batch.
func (k *kit) put(p *topic.Producer, entries ...string) (at []edge.Position) {
	k.Helper()
	for _, e := range entries {
		m := message(e)
		m.Meta.Messages = int32(strings.Count(e, " ") + 1)
		m.Meta.Batch = m.Meta.Messages > 1
		res := recv(k.T, send(p, m))
		if res.err != nil {
			k.Fatal(res.err)
		}
		at = append(at, res.Position)
	}
	return at
}

// compact starts a compaction and waits for it to finish.
func (k *kit) compact(t *topic.Topic) edge.CompactionStatus {
	k.Helper()
	if err := t.Compact(); err != nil {
		k.Fatal(err)
	}
	eventually(k.T, "the compaction ends", func() bool { return !t.Compaction().Running })
	return t.Compaction()
}

func (k *kit) mustCompact(t *topic.Topic) {
	k.Helper()
	if st := k.compact(t); st.Err != nil || !st.Ran {
		k.Fatalf("compaction: %+v", st)
	}
}

func compactedReader(name string) edge.SubscribeOptions {
	return edge.SubscribeOptions{Name: name, Type: edge.Exclusive, Start: &edge.Earliest, ReadCompacted: true, Epoch: -1}
}

// readAll subscribes with o and returns the bodies up to the last message ID.
func (k *kit) readAll(t *topic.Topic, o edge.SubscribeOptions) []string {
	k.Helper()
	c, in := k.subscribe(t, o)
	defer c.Close()
	last := c.LastID().Last
	c.Flow(1 << 20)
	var got []string
	for from := *o.Start; from.Less(last); {
		in.await(k.T, len(got)+1)
		all := in.all()
		got = bodiesOf(all)
		from = all[len(all)-1].Entry.Position
	}
	return got
}

func TestCompactionKeepsLatestValuePerKey(t *testing.T) {
	for _, tc := range []struct {
		name      string
		in        []string
		want      []string
		lastIndex int32 // batch size reported by LastID; 0 if the last entry is not a batch
	}{
		{"newest", []string{"a=1", "b=1", "a=2"}, []string{"b=1", "a=2"}, 0},
		{"tombstone", []string{"a=1", "b=1", "a="}, []string{"b=1"}, 0},
		{"value after tombstone", []string{"a=1", "a=", "a=2"}, []string{"a=2"}, 0},
		{"no key", []string{"x", "a=1", "y"}, []string{"a=1"}, 0},
		{"all removed", []string{"x", "a=1", "a="}, nil, 0},
		{"batch", []string{"a=1 b=1 a=2 y", "b=2"}, []string{"- - a=2 -", "b=2"}, 0},
		{"batch kept", []string{"a=1 b=1"}, []string{"a=1 b=1"}, 2},
		{"batch removed", []string{"a=1 b=1", "a=2", "b="}, []string{"a=2"}, 0},
		{"batch tail removed", []string{"a=1 b=1 b=", "c=1 d=1 y"}, []string{"a=1 - -", "c=1 d=1 -"}, 2},
		{"sealed", []string{"a=1", "sealed", "a=2"}, []string{"sealed", "a=2"}, 0},
	} {
		t.Run(tc.name, func(t *testing.T) {
			k := newKit(t, withCompaction)
			topic := k.topic("compact")
			p, _ := k.producer(topic, edge.ProducerOptions{})
			at := k.put(p, tc.in...)
			k.mustCompact(topic)
			o := compactedReader("r")
			if got := k.readAll(topic, o); !slices.Equal(got, tc.want) {
				t.Errorf("compacted read = %q, want %q", got, tc.want)
			}
			c, _ := k.subscribe(topic, o)
			if id := c.LastID(); id.Batch && id.Messages != tc.lastIndex || (tc.want == nil) != (id.Last == edge.Earliest) {
				t.Errorf("unexpected LastID %+v", id)
			}
			c.Close()
			o.ReadCompacted = false
			if got := k.readAll(topic, o); !slices.Equal(got, tc.in) {
				t.Errorf("uncompacted read = %q", got)
			}
			if got := topic.Stats().Subscriptions[edge.CompactionSubscription]; got.MarkDelete != at[len(at)-1] {
				t.Errorf("mark-delete position of %s = %v, want the last entry", edge.CompactionSubscription, got.MarkDelete)
			}
		})
	}
}

func TestCompactedReaderContinuesPastHorizon(t *testing.T) {
	k := newKit(t, withCompaction)
	topic := k.topic("live")
	p, _ := k.producer(topic, edge.ProducerOptions{})
	k.put(p, "a=1", "b=1", "a=2")
	k.mustCompact(topic)
	k.put(p, "b=2")
	c, in := k.subscribe(topic, compactedReader("r"))
	c.Flow(100)
	in.await(t, 3)
	k.put(p, "b=3", "x")
	want := []string{"b=1", "a=2", "b=2", "b=3", "x"}
	if got := in.await(t, 5); !slices.Equal(got, want) {
		t.Fatalf("got %q, want %q", got, want)
	}
	k.mustCompact(topic) // while the reader is connected
	k.put(p, "c=1")
	if got := in.await(t, 6); !slices.Equal(got, append(want, "c=1")) {
		t.Fatalf("got %q", got)
	}
}

func TestBacklogExcludesEntriesRemovedByCompaction(t *testing.T) {
	k := newKit(t, withCompaction)
	topic := k.topic("backlog")
	p, _ := k.producer(topic, edge.ProducerOptions{})
	k.put(p, "a=1", "b=1", "a=2", "x", "b=2", "a=3", "y")
	k.mustCompact(topic)
	o := subscription("s", edge.Exclusive)
	o.ReadCompacted = true
	c, in := k.subscribe(topic, o)
	c.Flow(100)
	in.await(t, 2)
	k.ack(c, in.all()[0].Entry.Position)
	c.Redeliver(nil, -1)
	if got := in.await(t, 3); got[2] != "a=3" {
		t.Fatalf("redelivered %q, want a=3", got[2])
	}
	k.ack(c, in.all()[1].Entry.Position)
	if n := topic.Stats().Subscriptions["s"].Backlog; n != 0 {
		t.Fatalf("backlog = %d, want 0", n)
	}
}

// awaitTrim runs maintenance until the start of the topic advances.
func (k *kit) awaitTrim(topic *topic.Topic) {
	k.Helper()
	start := topic.Ledgers().Start()
	eventually(k.T, "the topic is trimmed", func() bool {
		k.broker.RunMaintenance(0)
		return start.Less(topic.Ledgers().Start())
	})
}

func TestCompactedLedgerSurvivesTrimming(t *testing.T) {
	keepNothing := func(o *broker.Options) { withCompaction(o); o.KeepAcked = 0 }
	k := newKit(t, keepNothing)
	topic := k.topic("trim")
	p, _ := k.producer(topic, edge.ProducerOptions{})
	at := k.put(p, "a=1", "b=1", "a=2", "c=1")
	k.mustCompact(topic)
	k.awaitTrim(topic)
	want := []string{"b=1", "a=2", "c=1"}
	if got := k.readAll(topic, compactedReader("r")); !slices.Equal(got, want) {
		t.Fatalf("got %q, want %q", got, want)
	}

	o := subscription("s", edge.Exclusive)
	o.ReadCompacted = true
	c, in := k.subscribe(topic, o)
	if mark := c.LastID().MarkDelete; mark != at[0] {
		t.Errorf("mark-delete position = %v, want the position before %v", mark, at[1])
	}
	c.Flow(100)
	in.await(t, 3)
	k.ack(c, at[1], at[3])
	c.Close()
	k.put(p, "d=1", "d=2")
	k.restart(keepNothing)
	topic = k.topic("trim")
	c, in = k.subscribe(topic, o)
	c.Flow(100)
	if got := in.await(t, 4); !slices.Equal(got, []string{"a=2", "c=1", "d=1", "d=2"}) {
		t.Fatalf("after restart: got %q", got)
	}
	done := make(chan error, 1)
	c.Ack(ackIDs(in.all()[3].Entry.Position), true, func(err error) { done <- err })
	if err := recv(t, done); err != nil {
		t.Fatal(err)
	}
	k.mustCompact(topic)
	if got := k.readAll(topic, compactedReader("r")); !slices.Equal(got, append(want, "d=2")) {
		t.Fatalf("after the second compaction: got %q", got)
	}
	c.Close()
	c, _ = k.subscribe(topic, o)
	c.Flow(100)
	if id := c.LastID(); id.Last != id.MarkDelete {
		t.Fatalf("LastID = %+v, want Last equal to MarkDelete", id)
	}
}

func TestSeekIntoCompactedLedger(t *testing.T) {
	k := newKit(t, func(o *broker.Options) { withCompaction(o); o.KeepAcked = 0 })
	topic := k.topic("seek")
	p, _ := k.producer(topic, edge.ProducerOptions{})
	at := k.put(p, "a=1", "b=1", "a=2", "c=1")
	k.mustCompact(topic)
	k.awaitTrim(topic)
	k.put(p, "d=1")
	for _, tc := range []struct {
		name string
		to   edge.SeekTarget
		want []string
	}{
		{"earliest", edge.SeekTarget{Position: edge.Earliest}, []string{"b=1", "a=2", "c=1", "d=1"}},
		{"an entry", edge.SeekTarget{Position: at[2]}, []string{"a=2", "c=1", "d=1"}},
		{"a removed entry", edge.SeekTarget{Position: at[0]}, []string{"b=1", "a=2", "c=1", "d=1"}},
		{"earliest time", edge.SeekTarget{ByTime: true, Time: 1}, []string{"b=1", "a=2", "c=1", "d=1"}},
	} {
		t.Run(tc.name, func(t *testing.T) {
			c, _ := k.subscribe(topic, compactedReader("s"))
			if err := c.Seek(t.Context(), tc.to); err != nil {
				t.Fatal(err)
			}
			c.Close()
			c, in := k.subscribe(topic, compactedReader("s"))
			defer c.Close()
			c.Flow(100)
			if got := in.await(t, len(tc.want)); !slices.Equal(got, tc.want) {
				t.Errorf("got %q, want %q", got, tc.want)
			}
			done := make(chan error, 1)
			c.Ack(ackIDs(in.all()[len(tc.want)-1].Entry.Position), true, func(err error) { done <- err })
			if err := recv(t, done); err != nil {
				t.Fatal(err)
			}
			eventually(t, "the reader's subscription is removed", func() bool {
				c.Close()
				k.broker.RunMaintenance(time.Hour)
				return topic.Stats().Subscriptions["s"].Type == 0 && len(topic.Stats().Subscriptions) == 1
			})
		})
	}
}

func TestCompactionWithMoreKeysThanOneRound(t *testing.T) {
	k := newKit(t, withCompaction)
	topic := k.topic("many")
	p, _ := k.producer(topic, edge.ProducerOptions{})
	const entries, each = 70, 1000
	for pass := range 2 {
		for e := range entries {
			var b strings.Builder
			for i := range each {
				fmt.Fprintf(&b, " k%d=%d", e*each+i, pass)
			}
			k.put(p, b.String()[1:])
		}
	}
	k.mustCompact(topic)
	got := k.readAll(topic, compactedReader("r"))
	if len(got) != entries {
		t.Fatalf("got %d entries, want %d", len(got), entries)
	}
	for i, e := range got {
		if strings.Contains(e, "=0") || strings.Contains(e, "-") || !strings.HasPrefix(e, fmt.Sprintf("k%d=", i*each)) {
			t.Fatalf("entry %d begins with %.40q", i, e)
		}
	}
	if st := topic.Compaction(); st.Removed < entries*each {
		t.Errorf("%d messages removed, want %d or more", st.Removed, entries*each)
	}
}

// chunk publishes one chunk of a chunked message.
func (k *kit) chunk(p *topic.Producer, body, uuid string, id, of int32) {
	k.Helper()
	m := message(body)
	m.Meta.Chunk = edge.Chunk{UUID: uuid, ID: id, Total: of}
	if res := recv(k.T, send(p, m)); res.err != nil {
		k.Fatal(res.err)
	}
}

func TestCompactionKeepsChunkedMessagesWhole(t *testing.T) {
	k := newKit(t, withCompaction)
	topic := k.topic("chunks")
	p, _ := k.producer(topic, edge.ProducerOptions{})
	k.chunk(p, "a=old0", "u1", 0, 2)
	k.chunk(p, "a=old1", "u1", 1, 2)
	k.chunk(p, "a=new0", "u2", 0, 3)
	k.chunk(p, "a=new1", "u2", 1, 3)
	k.put(p, "b=1")
	k.mustCompact(topic) // the second message is incomplete
	want := []string{"a=old0", "a=old1", "a=new0", "a=new1", "b=1"}
	if got := k.readAll(topic, compactedReader("r")); !slices.Equal(got, want) {
		t.Fatalf("before the last chunk: got %q, want %q", got, want)
	}
	k.chunk(p, "a=new2", "u2", 2, 3)
	k.mustCompact(topic)
	want = []string{"a=new0", "a=new1", "b=1", "a=new2"}
	if got := k.readAll(topic, compactedReader("r")); !slices.Equal(got, want) {
		t.Fatalf("after the last chunk: got %q, want %q", got, want)
	}
	k.put(p, "a=")
	k.mustCompact(topic)
	if got := k.readAll(topic, compactedReader("r")); !slices.Equal(got, []string{"b=1"}) {
		t.Fatalf("after the tombstone: got %q, want [b=1]", got)
	}
}

func TestObsoleteCompactedLedgersAreDeleted(t *testing.T) {
	k := newKit(t, withCompaction)
	topic := k.topic("old")
	p, _ := k.producer(topic, edge.ProducerOptions{})
	hidden := func() (n int) {
		for _, summary := range k.store.Summaries() {
			if summary.Name.Domain != edge.Persistent {
				n++
			}
		}
		return n
	}
	for range 3 {
		k.put(p, "a=1", "b=1")
		k.mustCompact(topic)
		eventually(t, "one compacted ledger remains", func() bool { return hidden() == 1 })
	}
	if n := len(k.broker.Summaries()); n != 1 {
		t.Errorf("got %d summaries, want 1", n)
	}
	if names := k.broker.Names(""); len(names) != 1 {
		t.Errorf("topics = %v, want one", names)
	}
	if err := topic.Subscriptions().Delete(t.Context(), edge.CompactionSubscription, false); err != nil {
		t.Fatal(err)
	}
	eventually(t, "the compacted ledger is deleted with its subscription", func() bool { return hidden() == 0 })
	if got := k.readAll(topic, compactedReader("r")); len(got) != 6 {
		t.Errorf("without a compacted ledger: got %q, want 6 entries", got)
	}
	k.mustCompact(topic)
	if err := k.broker.Delete(t.Context(), topic.Name(), true); err != nil {
		t.Fatal(err)
	}
	eventually(t, "the compacted ledger is deleted with its topic", func() bool { return hidden() == 0 })
}

func TestFailedCompactionKeepsPreviousLedger(t *testing.T) {
	k := newKit(t, withCompaction)
	topic := k.topic("fails")
	p, _ := k.producer(topic, edge.ProducerOptions{})
	k.put(p, "a=1", "b=1")
	k.mustCompact(topic)
	k.put(p, "a=2")
	refuse := func(m *edge.Message) bool { return m.Meta.Source != nil }
	k.hooks.rejectAppend.Store(&refuse)
	if st := k.compact(topic); st.Err == nil || st.Failed == 0 {
		t.Fatalf("status = %+v, want a failure", st)
	}
	k.hooks.rejectAppend.Store(nil)
	if got := k.readAll(topic, compactedReader("r")); !slices.Equal(got, []string{"a=1", "b=1", "a=2"}) {
		t.Fatalf("after the failure: got %q", got)
	}
	k.restart(withCompaction) // the failed compaction may have left an orphaned ledger
	topic = k.topic("fails")
	k.mustCompact(topic)
	if got := k.readAll(topic, compactedReader("r")); !slices.Equal(got, []string{"b=1", "a=2"}) {
		t.Fatalf("after the retry: got %q", got)
	}
}

func TestCompactionByThreshold(t *testing.T) {
	k := newKit(t, withCompaction)
	topic := k.topic("threshold")
	set := func(bytes int64) {
		err := k.broker.UpdatePolicies(t.Context(), topic.Name().String(), func(p *catalog.Policies) error {
			p.CompactionThreshold = &bytes
			return nil
		})
		if err != nil {
			t.Fatal(err)
		}
	}
	p, _ := k.producer(topic, edge.ProducerOptions{})
	set(20)
	k.broker.RunMaintenance(0)
	if subs := topic.Subscriptions().Names(); !slices.Equal(subs, []string{edge.CompactionSubscription}) {
		t.Fatalf("subscriptions = %v, want only the compaction subscription", subs)
	}
	k.put(p, "a=1", "a=2", "a=3")
	k.broker.RunMaintenance(0)
	if st := topic.Compaction(); st.Running || st.Ran {
		t.Fatalf("below the threshold: %+v", st)
	}
	k.put(p, "a=4", "a=5", "a=6", "a=7")
	k.broker.RunMaintenance(0)
	eventually(t, "the topic is compacted", func() bool { return topic.Compaction().Ran })
	if got := k.readAll(topic, compactedReader("r")); !slices.Equal(got, []string{"a=7"}) {
		t.Fatalf("compacted read = %q, want [a=7]", got)
	}
}

func TestClosingTopicCancelsCompaction(t *testing.T) {
	k := newKit(t, withCompaction)
	to, waits := k.topic("ends"), k.topic("waits")
	for _, at := range []*topic.Topic{to, waits} {
		p, _ := k.producer(at, edge.ProducerOptions{})
		k.put(p, "a=1", "a=2")
	}
	blocked, release := make(chan struct{}, 8), make(chan struct{})
	hook := func([]edge.Range) error {
		blocked <- struct{}{}
		<-release
		return nil
	}
	k.hooks.read.Store(&hook)
	for _, at := range []*topic.Topic{to, waits} {
		if err := at.Compact(); err != nil {
			t.Fatal(err)
		}
	}
	recv(t, blocked)
	if err := to.Compact(); !errors.Is(err, edge.ErrExists) {
		t.Errorf("second Compact: got %v, want ErrExists", err)
	}
	if err := k.broker.Unload(t.Context(), waits.Name()); err != nil {
		t.Fatal(err) // Unload must not wait for the other topic's compaction
	}
	gone := make(chan error, 1)
	go func() { gone <- k.broker.Delete(t.Context(), to.Name(), true) }()
	eventually(t, "the topic is closing", func() bool { return to.Compact() != nil && !errors.Is(to.Compact(), edge.ErrExists) })
	k.hooks.read.Store(nil)
	close(release)
	if err := recv(t, gone); err != nil {
		t.Fatal(err)
	}
	if st := to.Compaction(); st.Running || st.Err == nil {
		t.Errorf("status = %+v, want a canceled compaction", st)
	}
	eventually(t, "no compacted ledger remains", func() bool {
		return !slices.ContainsFunc(k.store.Summaries(), func(summary edge.TopicSummary) bool { return summary.Name.Domain != edge.Persistent })
	})
}

// TestCompactionAgainstModel publishes, compacts, trims and restarts at random, and compares
// compacted reads with a map of the latest value per key.
func TestCompactionAgainstModel(t *testing.T) {
	seed := uint64(time.Now().UnixNano())
	t.Logf("seed %d", seed)
	rnd := rand.New(rand.NewPCG(seed, 0))
	change := func(o *broker.Options) { withCompaction(o); o.KeepAcked = 0 }
	k := newKit(t, change)
	topic := k.topic("model")
	p, _ := k.producer(topic, edge.ProducerOptions{})
	newest, tail, n := map[string]int{}, []string(nil), 0
	word := func() string {
		n++
		key := fmt.Sprintf("k%d", rnd.IntN(12))
		switch rnd.IntN(8) {
		case 0:
			newest[key] = 0
			return key + "="
		case 1:
			return "none"
		}
		newest[key] = n
		return fmt.Sprintf("%s=%d", key, n)
	}
	for range rounds(300) {
		switch rnd.IntN(12) {
		case 0:
			k.mustCompact(topic)
			tail = nil
			if rnd.IntN(2) == 0 {
				k.broker.RunMaintenance(0)
				k.broker.RunMaintenance(0)
			}
		case 1:
			if rnd.IntN(6) == 0 {
				k.restart(change)
				topic = k.topic("model")
				p, _ = k.producer(topic, edge.ProducerOptions{})
			}
		default:
			e := word()
			for range rnd.IntN(4) {
				e += " " + word()
			}
			k.put(p, e)
			tail = append(tail, e)
		}
		checkModel(t, k.readAll(topic, compactedReader("r")), newest, tail)
	}
}

// checkModel checks a compacted read against the latest value per key and the uncompacted tail.
func checkModel(t *testing.T, got []string, newest map[string]int, tail []string) {
	t.Helper()
	if len(got) < len(tail) || !slices.Equal(got[len(got)-len(tail):], tail) {
		t.Fatalf("got %q, want the suffix %q", got, tail)
	}
	have := map[string]int{}
	last := 0
	for i, e := range got {
		for _, w := range strings.Split(e, " ") {
			key, value, has := strings.Cut(w, "=")
			if !has {
				if w != "-" && i < len(got)-len(tail) {
					t.Fatalf("keyless message %q survived compaction", w)
				}
				continue
			}
			v := 0
			if value != "" {
				if _, err := fmt.Sscan(value, &v); err != nil {
					t.Fatal(err)
				}
				if v <= last {
					t.Fatalf("%q follows value %d", w, last)
				}
				last = v
			}
			if _, twice := have[key]; twice && i < len(got)-len(tail) {
				t.Fatalf("key %s occurs twice: %q", key, got)
			}
			have[key] = v
		}
	}
	for key, v := range newest {
		if have[key] != v {
			t.Fatalf("key %s is %d, want %d: %q", key, have[key], v, got)
		}
	}
}

// damageCopy corrupts the compacted ledger's copy of the entry at origin. The ledger must not be open.
func (k *kit) damageCopy(origin edge.Position) {
	k.Helper()
	var hidden []edge.TopicName
	eventually(k.T, "one compacted ledger is left", func() bool {
		hidden = nil
		for _, summary := range k.store.Summaries() {
			if summary.Name.Domain != edge.Persistent {
				hidden = append(hidden, summary.Name)
			}
		}
		return len(hidden) == 1
	})
	l, err := k.store.OpenLog(hidden[0], nil)
	k.must(err)
	found := false
	k.must(l.Scan(edge.Range{First: edge.Earliest, Last: edge.Latest}, func(p edge.Position, meta edge.EntryMetadata) bool {
		if found = meta.Source.Position == origin; found {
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
			k := newKit(t, withCompaction)
			topic := k.topic("t")
			p, _ := k.producer(topic, edge.ProducerOptions{})
			at := k.put(p, entries...)
			k.mustCompact(topic)
			k.put(p, "f=1", "f=2")
			k.restart(withCompaction)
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
				k.restart(withCompaction)
				topic = k.topic("t")
			}
		})
	}
}

func TestCompactedRepairKeepsCopiesOfTrimmedEntries(t *testing.T) {
	t.Parallel()
	keepNothing := func(o *broker.Options) { withCompaction(o); o.KeepAcked = 0 }
	k := newKit(t, keepNothing)
	topic := k.topic("t")
	p, _ := k.producer(topic, edge.ProducerOptions{})
	trimmed := k.put(p, "a=1", "b=1", "c=1")
	k.mustCompact(topic)
	k.awaitTrim(topic)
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
	if lost := k.store.Stats().Damage.Entries; lost != 2 {
		t.Errorf("%d losses counted, want each damaged copy once", lost)
	}
}

func TestCompactedRepairWithMoreKeysThanTheIndexHolds(t *testing.T) {
	t.Parallel()
	k := newKit(t, withCompaction)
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
	k.restart(withCompaction)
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
	k := newKit(t, withCompaction)
	topic := k.topic("t")
	p, _ := k.producer(topic, edge.ProducerOptions{})
	at := k.put(p, "a=1", "b=1")
	k.mustCompact(topic)
	k.restart(withCompaction)
	k.damageCopy(at[0])
	topic = k.topic("t")
	refuse := func(m *edge.Message) bool { return m.Meta.Source != nil }
	k.hooks.rejectAppend.Store(&refuse)
	if got := k.readAll(topic, compactedReader("r")); !slices.Equal(got, []string{"b=1"}) || k.store.Stats().Damage.Entries != 1 {
		t.Errorf("got %q with %d losses counted", got, k.store.Stats().Damage.Entries)
	}
	k.hooks.rejectAppend.Store(nil)
	k.mustCompact(topic)
	if got := k.readAll(topic, compactedReader("r")); !slices.Equal(got, []string{"a=1", "b=1"}) {
		t.Errorf("after the next compaction: %q", got)
	}
}

func TestCompactionDoesNotCopyAnnotations(t *testing.T) {
	k := newKit(t, withCompaction)
	topic := k.topic("annotated")
	p, _ := k.producer(topic, edge.ProducerOptions{})
	m := message("a=1")
	m.Meta.Annotation = []byte("origin")
	k.publishAll(p, m)
	k.mustCompact(topic)
	for compacted, want := range map[bool]string{false: "origin", true: ""} {
		o := compactedReader(fmt.Sprint(compacted))
		o.ReadCompacted = compacted
		c, in := k.subscribe(topic, o)
		c.Flow(1)
		in.await(t, 1)
		if got := string(in.all()[0].Entry.Meta.Annotation); got != want {
			t.Errorf("ReadCompacted %t: annotation is %q, want %q", compacted, got, want)
		}
	}
}
