package topic_test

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
	"wayside/edge/broker/brokertest"
	"wayside/edge/catalog"
	"wayside/edge/internal/compaction"
	"wayside/edge/topic"
)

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
			k := brokertest.New(t, brokertest.WithCompaction)
			topic := k.Topic("compact")
			p, _ := k.Producer(topic, edge.ProducerOptions{})
			at := k.Put(p, tc.in...)
			k.MustCompact(topic)
			o := brokertest.CompactedReader("r")
			if got := k.ReadAll(topic, o); !slices.Equal(got, tc.want) {
				t.Errorf("compacted read = %q, want %q", got, tc.want)
			}

			c, _ := k.Subscribe(topic, o)
			id := c.LastID()
			if (id.Batch && id.Messages != tc.lastIndex) || (tc.want == nil) != (id.Last == edge.Earliest) {
				t.Errorf("unexpected LastID %+v", id)
			}

			c.Close()
			o.ReadCompacted = false
			if got := k.ReadAll(topic, o); !slices.Equal(got, tc.in) {
				t.Errorf("uncompacted read = %q", got)
			}

			if got := topic.Stats().Subscriptions[edge.CompactionSubscription]; got.MarkDelete != at[len(at)-1] {
				t.Errorf("mark-delete position of %s = %v, want the last entry",
					edge.CompactionSubscription, got.MarkDelete)
			}
		})
	}
}

func TestCompactedReaderContinuesPastHorizon(t *testing.T) {
	k := brokertest.New(t, brokertest.WithCompaction)
	topic := k.Topic("live")
	p, _ := k.Producer(topic, edge.ProducerOptions{})
	k.Put(p, "a=1", "b=1", "a=2")
	k.MustCompact(topic)
	k.Put(p, "b=2")
	c, in := k.Subscribe(topic, brokertest.CompactedReader("r"))
	c.Flow(100)
	in.Await(t, 3)
	k.Put(p, "b=3", "x")
	want := []string{"b=1", "a=2", "b=2", "b=3", "x"}
	if got := in.Await(t, 5); !slices.Equal(got, want) {
		t.Fatalf("got %q, want %q", got, want)
	}

	k.MustCompact(topic) // while the reader is connected
	k.Put(p, "c=1")
	if got := in.Await(t, 6); !slices.Equal(got, append(want, "c=1")) {
		t.Fatalf("got %q", got)
	}
}

func TestBacklogExcludesEntriesRemovedByCompaction(t *testing.T) {
	k := brokertest.New(t, brokertest.WithCompaction)
	topic := k.Topic("backlog")
	p, _ := k.Producer(topic, edge.ProducerOptions{})
	k.Put(p, "a=1", "b=1", "a=2", "x", "b=2", "a=3", "y")
	k.MustCompact(topic)
	o := brokertest.Subscription("s", edge.Exclusive)
	o.ReadCompacted = true
	c, in := k.Subscribe(topic, o)
	c.Flow(100)
	in.Await(t, 2)
	k.Ack(c, in.All()[0].Entry.Position)
	c.Redeliver(nil, -1)
	if got := in.Await(t, 3); got[2] != "a=3" {
		t.Fatalf("redelivered %q, want a=3", got[2])
	}

	k.Ack(c, in.All()[1].Entry.Position)
	if n := topic.Stats().Subscriptions["s"].Backlog; n != 0 {
		t.Fatalf("backlog = %d, want 0", n)
	}
}

// awaitTrim runs maintenance until the start of the topic advances.
func awaitTrim(k *brokertest.Kit, topic *topic.Topic) {
	k.Helper()
	start := topic.Ledgers().Start()
	brokertest.Eventually(k.T, "the topic is trimmed", func() bool {
		k.Broker.RunMaintenance(0)
		return start.Less(topic.Ledgers().Start())
	})
}

func TestCompactedLedgerSurvivesTrimming(t *testing.T) {
	keepNothing := func(o *broker.Options) { brokertest.WithCompaction(o); o.KeepAcked = 0 }
	k := brokertest.New(t, keepNothing)
	topic := k.Topic("trim")
	p, _ := k.Producer(topic, edge.ProducerOptions{})
	at := k.Put(p, "a=1", "b=1", "a=2", "c=1")
	k.MustCompact(topic)
	awaitTrim(k, topic)
	want := []string{"b=1", "a=2", "c=1"}
	if got := k.ReadAll(topic, brokertest.CompactedReader("r")); !slices.Equal(got, want) {
		t.Fatalf("got %q, want %q", got, want)
	}

	o := brokertest.Subscription("s", edge.Exclusive)
	o.ReadCompacted = true
	c, in := k.Subscribe(topic, o)
	if mark := c.LastID().MarkDelete; mark != at[0] {
		t.Errorf("mark-delete position = %v, want the position before %v", mark, at[1])
	}

	c.Flow(100)
	in.Await(t, 3)
	k.Ack(c, at[1], at[3])
	c.Close()
	k.Put(p, "d=1", "d=2")
	k.Restart(keepNothing)
	topic = k.Topic("trim")
	c, in = k.Subscribe(topic, o)
	c.Flow(100)
	if got := in.Await(t, 4); !slices.Equal(got, []string{"a=2", "c=1", "d=1", "d=2"}) {
		t.Fatalf("after restart: got %q", got)
	}

	done := make(chan error, 1)
	c.Ack(brokertest.AckIDs(in.All()[3].Entry.Position), true, func(err error) { done <- err })
	if err := brokertest.Recv(t, done); err != nil {
		t.Fatal(err)
	}

	k.MustCompact(topic)
	if got := k.ReadAll(topic, brokertest.CompactedReader("r")); !slices.Equal(got, append(want, "d=2")) {
		t.Fatalf("after the second compaction: got %q", got)
	}

	c.Close()
	c, _ = k.Subscribe(topic, o)
	c.Flow(100)
	if id := c.LastID(); id.Last != id.MarkDelete {
		t.Fatalf("LastID = %+v, want Last equal to MarkDelete", id)
	}
}

func TestSeekIntoCompactedLedger(t *testing.T) {
	k := brokertest.New(t, func(o *broker.Options) { brokertest.WithCompaction(o); o.KeepAcked = 0 })
	topic := k.Topic("seek")
	p, _ := k.Producer(topic, edge.ProducerOptions{})
	at := k.Put(p, "a=1", "b=1", "a=2", "c=1")
	k.MustCompact(topic)
	awaitTrim(k, topic)
	k.Put(p, "d=1")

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
			c, _ := k.Subscribe(topic, brokertest.CompactedReader("s"))
			if err := c.Seek(t.Context(), tc.to); err != nil {
				t.Fatal(err)
			}

			c.Close()
			c, in := k.Subscribe(topic, brokertest.CompactedReader("s"))
			defer c.Close()

			c.Flow(100)
			if got := in.Await(t, len(tc.want)); !slices.Equal(got, tc.want) {
				t.Errorf("got %q, want %q", got, tc.want)
			}

			done := make(chan error, 1)
			c.Ack(brokertest.AckIDs(in.All()[len(tc.want)-1].Entry.Position), true, func(err error) { done <- err })
			if err := brokertest.Recv(t, done); err != nil {
				t.Fatal(err)
			}

			brokertest.Eventually(t, "the reader's subscription is removed", func() bool {
				c.Close()
				k.Broker.RunMaintenance(time.Hour)
				return topic.Stats().Subscriptions["s"].Type == 0 && len(topic.Stats().Subscriptions) == 1
			})
		})
	}
}

func TestCompactionWithMoreKeysThanOneRound(t *testing.T) {
	k := brokertest.New(t, brokertest.WithCompaction)
	topic := k.Topic("many")
	p, _ := k.Producer(topic, edge.ProducerOptions{})
	const entries, each = 70, 1000
	for pass := range 2 {
		for e := range entries {
			var b strings.Builder
			for i := range each {
				fmt.Fprintf(&b, " k%d=%d", e*each+i, pass)
			}

			k.Put(p, b.String()[1:])
		}
	}

	k.MustCompact(topic)
	got := k.ReadAll(topic, brokertest.CompactedReader("r"))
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

// publishChunk publishes one chunk of a chunked message.
func publishChunk(k *brokertest.Kit, p *topic.Producer, body, uuid string, id, of int32) {
	k.Helper()
	m := brokertest.Message(body)
	m.Meta.Chunk = edge.Chunk{UUID: uuid, ID: id, Total: of}
	if res := brokertest.Recv(k.T, brokertest.Send(p, m)); res.Err != nil {
		k.Fatal(res.Err)
	}
}

func TestCompactionKeepsChunkedMessagesWhole(t *testing.T) {
	k := brokertest.New(t, brokertest.WithCompaction)
	topic := k.Topic("chunks")
	p, _ := k.Producer(topic, edge.ProducerOptions{})
	publishChunk(k, p, "a=old0", "u1", 0, 2)
	publishChunk(k, p, "a=old1", "u1", 1, 2)
	publishChunk(k, p, "a=new0", "u2", 0, 3)
	publishChunk(k, p, "a=new1", "u2", 1, 3)
	k.Put(p, "b=1")
	k.MustCompact(topic) // the second message is incomplete
	want := []string{"a=old0", "a=old1", "a=new0", "a=new1", "b=1"}
	if got := k.ReadAll(topic, brokertest.CompactedReader("r")); !slices.Equal(got, want) {
		t.Fatalf("before the last chunk: got %q, want %q", got, want)
	}

	publishChunk(k, p, "a=new2", "u2", 2, 3)
	k.MustCompact(topic)
	want = []string{"a=new0", "a=new1", "b=1", "a=new2"}
	if got := k.ReadAll(topic, brokertest.CompactedReader("r")); !slices.Equal(got, want) {
		t.Fatalf("after the last chunk: got %q, want %q", got, want)
	}

	k.Put(p, "a=")
	k.MustCompact(topic)
	if got := k.ReadAll(topic, brokertest.CompactedReader("r")); !slices.Equal(got, []string{"b=1"}) {
		t.Fatalf("after the tombstone: got %q, want [b=1]", got)
	}
}

func TestObsoleteCompactedLedgersAreDeleted(t *testing.T) {
	k := brokertest.New(t, brokertest.WithCompaction)
	topic := k.Topic("old")
	p, _ := k.Producer(topic, edge.ProducerOptions{})
	hidden := func() (n int) {
		for _, summary := range k.Store.Summaries() {
			if summary.Name.Domain != edge.Persistent {
				n++
			}
		}

		return n
	}
	for range 3 {
		k.Put(p, "a=1", "b=1")
		k.MustCompact(topic)
		brokertest.Eventually(t, "one compacted ledger remains", func() bool { return hidden() == 1 })
	}

	if n := len(k.Broker.Summaries()); n != 1 {
		t.Errorf("got %d summaries, want 1", n)
	}

	if names := k.Broker.Names(""); len(names) != 1 {
		t.Errorf("topics = %v, want one", names)
	}

	if err := topic.Subscriptions().Delete(t.Context(), edge.CompactionSubscription, false); err != nil {
		t.Fatal(err)
	}

	brokertest.Eventually(t, "the compacted ledger is deleted with its subscription",
		func() bool { return hidden() == 0 })
	if got := k.ReadAll(topic, brokertest.CompactedReader("r")); len(got) != 6 {
		t.Errorf("without a compacted ledger: got %q, want 6 entries", got)
	}

	k.MustCompact(topic)
	if err := k.Broker.Delete(t.Context(), topic.Name(), true); err != nil {
		t.Fatal(err)
	}

	brokertest.Eventually(t, "the compacted ledger is deleted with its topic", func() bool { return hidden() == 0 })
}

func TestFailedCompactionKeepsPreviousLedger(t *testing.T) {
	k := brokertest.New(t, brokertest.WithCompaction)
	topic := k.Topic("fails")
	p, _ := k.Producer(topic, edge.ProducerOptions{})
	k.Put(p, "a=1", "b=1")
	k.MustCompact(topic)
	k.Put(p, "a=2")
	refuse := func(m *edge.Message) bool { return m.Meta.Source != nil }
	k.Hooks.RejectAppend.Store(&refuse)
	if st := k.Compact(topic); st.Err == nil || st.Failed == 0 {
		t.Fatalf("status = %+v, want a failure", st)
	}

	k.Hooks.RejectAppend.Store(nil)
	if got := k.ReadAll(topic, brokertest.CompactedReader("r")); !slices.Equal(got, []string{"a=1", "b=1", "a=2"}) {
		t.Fatalf("after the failure: got %q", got)
	}

	k.Restart(brokertest.WithCompaction) // the failed compaction may have left an orphaned ledger
	topic = k.Topic("fails")
	k.MustCompact(topic)
	if got := k.ReadAll(topic, brokertest.CompactedReader("r")); !slices.Equal(got, []string{"b=1", "a=2"}) {
		t.Fatalf("after the retry: got %q", got)
	}
}

func TestCompactionByThreshold(t *testing.T) {
	k := brokertest.New(t, brokertest.WithCompaction)
	topic := k.Topic("threshold")
	set := func(bytes int64) {
		err := k.Broker.UpdatePolicies(t.Context(), topic.Name().String(), func(p *catalog.Policies) error {
			p.CompactionThreshold = &bytes
			return nil
		})
		if err != nil {
			t.Fatal(err)
		}
	}
	p, _ := k.Producer(topic, edge.ProducerOptions{})
	set(20)
	k.Broker.RunMaintenance(0)
	if subs := topic.Subscriptions().Names(); !slices.Equal(subs, []string{edge.CompactionSubscription}) {
		t.Fatalf("subscriptions = %v, want only the compaction subscription", subs)
	}

	k.Put(p, "a=1", "a=2", "a=3")
	k.Broker.RunMaintenance(0)
	if st := topic.Compaction(); st.Running || st.Ran {
		t.Fatalf("below the threshold: %+v", st)
	}

	k.Put(p, "a=4", "a=5", "a=6", "a=7")
	k.Broker.RunMaintenance(0)
	brokertest.Eventually(t, "the topic is compacted", func() bool { return topic.Compaction().Ran })
	if got := k.ReadAll(topic, brokertest.CompactedReader("r")); !slices.Equal(got, []string{"a=7"}) {
		t.Fatalf("compacted read = %q, want [a=7]", got)
	}
}

func TestClosingTopicCancelsCompaction(t *testing.T) {
	k := brokertest.New(t, brokertest.WithCompaction)
	to := k.Topic("ends")
	waits := k.Topic("waits")
	for _, at := range []*topic.Topic{to, waits} {
		p, _ := k.Producer(at, edge.ProducerOptions{})
		k.Put(p, "a=1", "a=2")
	}

	blocked := make(chan struct{}, 8)
	release := make(chan struct{})
	hook := func([]edge.Range) error {
		blocked <- struct{}{}
		<-release
		return nil
	}
	k.Hooks.Read.Store(&hook)

	for _, at := range []*topic.Topic{to, waits} {
		if err := at.Compact(); err != nil {
			t.Fatal(err)
		}
	}

	brokertest.Recv(t, blocked)
	if err := to.Compact(); !errors.Is(err, edge.ErrExists) {
		t.Errorf("second Compact: got %v, want ErrExists", err)
	}

	if err := k.Broker.Unload(t.Context(), waits.Name()); err != nil {
		t.Fatal(err) // Unload must not wait for the other topic's compaction
	}

	gone := make(chan error, 1)
	go func() { gone <- k.Broker.Delete(t.Context(), to.Name(), true) }()
	brokertest.Eventually(t, "the topic is closing", func() bool {
		return to.Compact() != nil && !errors.Is(to.Compact(), edge.ErrExists)
	})
	k.Hooks.Read.Store(nil)
	close(release)
	if err := brokertest.Recv(t, gone); err != nil {
		t.Fatal(err)
	}

	if st := to.Compaction(); st.Running || st.Err == nil {
		t.Errorf("status = %+v, want a canceled compaction", st)
	}

	brokertest.Eventually(t, "no compacted ledger remains", func() bool {
		return !slices.ContainsFunc(k.Store.Summaries(), func(summary edge.TopicSummary) bool {
			return summary.Name.Domain != edge.Persistent
		})
	})
}

// TestCompactionAgainstModel publishes, compacts, trims and restarts at random, and compares
// compacted reads with a map of the latest value per key.
func TestCompactionAgainstModel(t *testing.T) {
	seed := uint64(time.Now().UnixNano())
	t.Logf("seed %d", seed)
	rnd := rand.New(rand.NewPCG(seed, 0))
	change := func(o *broker.Options) { brokertest.WithCompaction(o); o.KeepAcked = 0 }
	k := brokertest.New(t, change)
	topic := k.Topic("model")
	p, _ := k.Producer(topic, edge.ProducerOptions{})
	newest := map[string]int{}
	tail := []string(nil)
	n := 0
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

	for range brokertest.Rounds(300) {
		switch rnd.IntN(12) {
		case 0:
			k.MustCompact(topic)
			tail = nil
			if rnd.IntN(2) == 0 {
				k.Broker.RunMaintenance(0)
				k.Broker.RunMaintenance(0)
			}
		case 1:
			if rnd.IntN(6) == 0 {
				k.Restart(change)
				topic = k.Topic("model")
				p, _ = k.Producer(topic, edge.ProducerOptions{})
			}
		default:
			e := word()
			for range rnd.IntN(4) {
				e += " " + word()
			}

			k.Put(p, e)
			tail = append(tail, e)
		}

		checkModel(t, k.ReadAll(topic, brokertest.CompactedReader("r")), newest, tail)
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
func damageCopy(k *brokertest.Kit, origin edge.Position) {
	k.Helper()
	var hidden []edge.TopicName
	brokertest.Eventually(k.T, "one compacted ledger is left", func() bool {
		hidden = nil
		for _, summary := range k.Store.Summaries() {
			if summary.Name.Domain != edge.Persistent {
				hidden = append(hidden, summary.Name)
			}
		}

		return len(hidden) == 1
	})
	l, err := k.Store.OpenLog(hidden[0], nil)
	k.Must(err)
	found := false
	k.Must(l.Scan(edge.Range{First: edge.Earliest, Last: edge.Latest},
		func(p edge.Position, meta edge.EntryMetadata) bool {
			if found = meta.Source.Position == origin; found {
				k.Store.Damage(hidden[0], p)
			}

			return !found
		}))
	closed := make(chan error, 1)
	l.Close(func(err error) { closed <- err })
	k.Must(brokertest.Recv(k.T, closed))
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
			k := brokertest.New(t, brokertest.WithCompaction)
			topic := k.Topic("t")
			p, _ := k.Producer(topic, edge.ProducerOptions{})
			at := k.Put(p, entries...)
			k.MustCompact(topic)
			k.Put(p, "f=1", "f=2")
			k.Restart(brokertest.WithCompaction)

			for _, i := range c.copies {
				damageCopy(k, at[i])
			}

			for _, i := range c.originals {
				k.Store.Damage(k.TopicName("t"), at[i])
			}

			topic = k.Topic("t")
			want := append(slices.Clone(want), "f=1", "f=2")
			if c.compact {
				k.MustCompact(topic)
				want = slices.Delete(want, 5, 6)
			}

			for range 2 {
				if got := k.ReadAll(topic, brokertest.CompactedReader("r")); !slices.Equal(got, want) {
					t.Fatalf("got %q, want %q", got, want)
				}

				k.Restart(brokertest.WithCompaction)
				topic = k.Topic("t")
			}
		})
	}
}

func TestCompactedRepairKeepsCopiesOfTrimmedEntries(t *testing.T) {
	t.Parallel()
	keepNothing := func(o *broker.Options) { brokertest.WithCompaction(o); o.KeepAcked = 0 }
	k := brokertest.New(t, keepNothing)
	topic := k.Topic("t")
	p, _ := k.Producer(topic, edge.ProducerOptions{})
	trimmed := k.Put(p, "a=1", "b=1", "c=1")
	k.MustCompact(topic)
	awaitTrim(k, topic)
	k.Subscribe(topic, brokertest.Subscription("retains", edge.Exclusive))
	at := k.Put(p, "c=2", "d=1")
	k.MustCompact(topic)
	k.Restart(keepNothing)
	damageCopy(k, trimmed[0])
	damageCopy(k, at[0])
	topic = k.Topic("t")
	k.MustCompact(topic)
	got := k.ReadAll(topic, brokertest.CompactedReader("r"))
	want := []string{"b=1", "c=2", "d=1"}
	if !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}

	if lost := k.Store.Stats().Damage.Entries; lost != 2 {
		t.Errorf("%d losses counted, want each damaged copy once", lost)
	}
}

func TestCompactedRepairWithMoreKeysThanTheIndexHolds(t *testing.T) {
	t.Parallel()
	k := brokertest.New(t, brokertest.WithCompaction)
	topic := k.Topic("t")
	p, _ := k.Producer(topic, edge.ProducerOptions{})
	at := k.Put(p, "first=1", "gone=1")
	for i := range compaction.MaxKeysPerRound/1000 + 2 {
		batch := make([]string, 1000)
		for j := range batch {
			batch[j] = fmt.Sprintf("%d.%d=1", i, j)
		}

		k.Put(p, strings.Join(batch, " "))
	}

	last := k.Put(p, "gone=", "last=1")[1]
	k.MustCompact(topic)
	want := k.ReadAll(topic, brokertest.CompactedReader("r"))
	k.Restart(brokertest.WithCompaction)
	damageCopy(k, at[0])
	damageCopy(k, last)
	topic = k.Topic("t")
	k.MustCompact(topic)
	if got := k.ReadAll(topic, brokertest.CompactedReader("r")); !slices.Equal(got, want) {
		t.Errorf("got %d entries, want the same %d as before the damage", len(got), len(want))
	}
}

func TestCompactedReaderSkipsDamageThatCannotBeRepaired(t *testing.T) {
	t.Parallel()
	k := brokertest.New(t, brokertest.WithCompaction)
	topic := k.Topic("t")
	p, _ := k.Producer(topic, edge.ProducerOptions{})
	at := k.Put(p, "a=1", "b=1")
	k.MustCompact(topic)
	k.Restart(brokertest.WithCompaction)
	damageCopy(k, at[0])
	topic = k.Topic("t")
	refuse := func(m *edge.Message) bool { return m.Meta.Source != nil }
	k.Hooks.RejectAppend.Store(&refuse)
	got := k.ReadAll(topic, brokertest.CompactedReader("r"))
	if !slices.Equal(got, []string{"b=1"}) || k.Store.Stats().Damage.Entries != 1 {
		t.Errorf("got %q with %d losses counted", got, k.Store.Stats().Damage.Entries)
	}

	k.Hooks.RejectAppend.Store(nil)
	k.MustCompact(topic)
	if got := k.ReadAll(topic, brokertest.CompactedReader("r")); !slices.Equal(got, []string{"a=1", "b=1"}) {
		t.Errorf("after the next compaction: %q", got)
	}
}

func TestCompactionDoesNotCopyAnnotations(t *testing.T) {
	k := brokertest.New(t, brokertest.WithCompaction)
	topic := k.Topic("annotated")
	p, _ := k.Producer(topic, edge.ProducerOptions{})
	m := brokertest.Message("a=1")
	m.Meta.Annotation = []byte("origin")
	k.PublishAll(p, m)
	k.MustCompact(topic)

	for compacted, want := range map[bool]string{false: "origin", true: ""} {
		o := brokertest.CompactedReader(fmt.Sprint(compacted))
		o.ReadCompacted = compacted
		c, in := k.Subscribe(topic, o)
		c.Flow(1)
		in.Await(t, 1)
		if got := string(in.All()[0].Entry.Meta.Annotation); got != want {
			t.Errorf("ReadCompacted %t: annotation is %q, want %q", compacted, got, want)
		}
	}
}
