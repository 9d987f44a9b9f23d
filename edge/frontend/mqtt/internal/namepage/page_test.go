package namepage

import (
	"fmt"
	"math"
	"runtime"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"wayside/edge"
	"wayside/edge/activity"
	"wayside/edge/frontend/mqtt/api"
)

// retainedNames is a Broker with a sorted list of retained names. It forwards the names below home.
type retainedNames []string

func (names retainedNames) RetainedNames(from string, visit func(string, int) bool) {
	for _, name := range names {
		if name >= from && !visit(name, 0) {
			return
		}
	}
}

func (names retainedNames) Retained(name string, last *api.LastMessage, withValue bool) {
	if last.Retained = slices.Contains(names, name); last.Retained && withValue {
		last.Value = []byte("disk")
	}
}

func (retainedNames) Destination(name string, _ bool) (string, bool) {
	return "mqtt", strings.HasPrefix(name, "home/")
}

// mqttTracker is a tracker with one MQTT topic.
type mqttTracker struct{ *activity.Tracker }

func newTracker(limit int64, now func() time.Duration) *mqttTracker {
	t := activity.NewTracker(now)
	t.AddMQTTTopic(edge.TopicName{})
	t.Resize(limit)
	return &mqttTracker{t}
}

func (t *mqttTracker) See(name string, payload []byte, live bool) {
	t.Tracker.See(activity.Message{Name: name, Payload: payload, Live: live})
}

func (t *mqttTracker) Page(q Query, b Broker) api.TopicPage { return Build(t.Tracker, q, b) }

func stoppedClock() time.Duration { return 0 }

// describe returns all pages of a query, with each node as NAME=VALUE(NAMES BELOW,FORWARDED).
func describe(t *mqttTracker, q Query, b Broker) string {
	var nodes []string
	for {
		page := t.Page(q, b)
		for _, n := range page.Topics {
			text := n.Name
			if n.Last != nil {
				text += "=" + string(n.Last.Value)
			}

			if n.Below != nil {
				text += fmt.Sprintf("(%d,%d)", n.Below.Names, n.Below.Forwarded)
			}

			nodes = append(nodes, text)
		}

		if q.From = page.Next; q.From == "" {
			return fmt.Sprint(page.Total, nodes)
		}
	}
}

func TestPagesListLevelsFiltersAndSearchesAtEveryPageSize(t *testing.T) {
	tracker := newTracker(1<<20, stoppedClock)
	for i, name := range []string{
		"home/lamp", "home/lamp 2", "home/lamp/set", "home/Boiler/c", "/a", "home/", "home", "$x/y",
	} {
		tracker.See(name, fmt.Append(nil, i), false)
	}

	retained := retainedNames{"home/door", "home/lamp", "shed/boiler", strings.Repeat("x", 65535)}
	for _, c := range []struct {
		Query
		want string
	}{
		{Query{ByLevel: true}, "10 [(1,0) $x(1,0) home=6(6,6) shed(1,0)]"},
		{
			Query{ByLevel: true, Level: "home/"},
			"6 [home/=5 home/Boiler(1,1) home/door=disk home/lamp=0(1,1) home/lamp 2=1]",
		},
		{Query{ByLevel: true, Level: "/"}, "1 [/a=4]"},
		{Query{Search: "bOILER"}, "2 [home/Boiler/c=3 shed/boiler=disk]"},
		{Query{Filter: "home/lamp/#"}, "2 [home/lamp=0 home/lamp/set=2]"},
		{Query{Filter: "+/+/c", ByLevel: true}, "1 [home(1,1)]"},
		{Query{Search: "nothing"}, "0 []"},
	} {
		for c.N = 1; c.N < 7; c.N++ {
			if got := describe(tracker, c.Query, retained); got != c.want {
				t.Errorf("%+v: got %s, want %s", c.Query, got, c.want)
			}
		}
	}
}

func TestRateFollowsSlowBurstyAndStoppedPublishers(t *testing.T) {
	for _, c := range []struct {
		burst        int
		every, after time.Duration
		want         float64
	}{
		{1, 5 * time.Minute, 4 * time.Minute, 1.0 / 300},
		{1, time.Second, 0, 1},
		{100, time.Second, time.Second / 2, 100},
		{1, time.Second, time.Hour, 0.011},
	} {
		var now time.Duration
		tracker := newTracker(1<<20, func() time.Duration { return now })
		for range 100 {
			now += c.every
			for range c.burst {
				tracker.See("a", nil, false)
			}
		}

		now += c.after
		got := tracker.Page(Query{N: 1}, retainedNames{}).Topics[0].Last
		if math.Abs(got.Rate/c.want-1) > 0.1 || got.AgeMillis != c.after.Milliseconds() {
			t.Errorf("%+v: got %+v", c, got.Traffic)
		}
	}
}

func TestMemoryHoldsTenThousandNamesAndThenEvictsTheLeastRecentlyUsed(t *testing.T) {
	const limit = 4 << 20 // at the default limits.memory
	heap := func() int64 {
		var stats runtime.MemStats
		runtime.GC()
		runtime.ReadMemStats(&stats)
		return int64(stats.HeapAlloc)
	}
	payload := make([]byte, 4096)
	before := heap()
	tracker := newTracker(limit, stoppedClock)

	for i := range 30_000 {
		if i == 10_000 && tracker.Page(Query{N: 1}, retainedNames{}).Evicted > 0 {
			t.Error("some of 10,000 names were evicted")
		}

		tracker.See("busy", payload[:i%300], false)
		tracker.See(fmt.Sprintf("site/%075d", i), payload, false)
	}

	tracker.See(strings.Repeat("a/", 30_000), payload, false)
	if used := heap() - before; used > limit+limit/20 {
		t.Errorf("the tracker uses %d bytes", used)
	}

	page := tracker.Page(Query{N: 2}, retainedNames{})
	busy := page.Topics[0].Last
	oldest := page.Topics[1]
	if int64(page.Total)+page.Evicted != 30_001 || !page.LongNames || busy.Messages != 30_000 ||
		oldest.Name != fmt.Sprintf("site/%075d", page.Evicted) {
		t.Errorf("got %+v", page)
	}

	if len(oldest.Last.Value) != activity.MaxValueBytes || oldest.Last.Size != len(payload) {
		t.Errorf("got %d bytes of %d", len(oldest.Last.Value), oldest.Last.Size)
	}

	if n := testing.AllocsPerRun(10, func() { tracker.See("busy", payload, false) }); n > 0 {
		t.Errorf("a message of a known name allocates %v times", n)
	}
}

// publishingBroker publishes from within a query, which would deadlock if the query held the lock.
type publishingBroker struct {
	retainedNames
	tracker *mqttTracker
}

func (b publishingBroker) Destination(name string, _ bool) (string, bool) {
	b.tracker.See(name, []byte(name), false)
	return "", false
}

func TestQueriesDoNotHoldUpPublishers(t *testing.T) {
	tracker := newTracker(32<<10, stoppedClock)
	var publisher sync.WaitGroup
	publisher.Go(func() {
		for i := range 5000 {
			tracker.See(fmt.Sprint("a/", i%400), fmt.Append(nil, i), false)
		}
	})

	for range 20 {
		tracker.Page(Query{N: 50}, publishingBroker{retainedNames{"b"}, tracker})
	}

	publisher.Wait()
}

func BenchmarkSee(b *testing.B) {
	tracker := newTracker(4<<20, stoppedClock)
	payload := make([]byte, 100)
	names := make([]string, 10_000)

	for i := range names {
		names[i] = fmt.Sprintf("tele/device-%d/SENSOR", i)
	}

	for i := 0; b.Loop(); i++ {
		tracker.See(names[i%len(names)], payload, false)
	}
}
