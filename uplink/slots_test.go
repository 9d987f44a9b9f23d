package uplink

import (
	"errors"
	"fmt"
	"log/slog"
	"runtime"
	"slices"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"wayside/edge"
	"wayside/edge/broker"
	"wayside/edge/memory"
	"wayside/uplink/api"
	"wayside/uplink/internal/route"
	"wayside/wire/pulsarpb"
	"wayside/wire/wiretest"
)

// fewProducers is the limit of open producers in these tests.
const fewProducers = 2

func newFewProducersFixture(t *testing.T, change func(*Options)) *fixture {
	t.Parallel()

	return newFixture(t, func(o *Options) {
		o.MaxProducers = fewProducers
		o.ReceiptTimeout = time.Minute
		o.OperationTimeout = time.Minute
		o.ProducerTurn = 100 * time.Millisecond
		if change != nil {
			change(o)
		}
	})
}

func TestTopicsShareFewProducers(t *testing.T) {
	const topics = 20
	fx := newFewProducersFixture(t, nil)
	fx.cloud.set(func() { fx.cloud.deny = "not yet" })

	for i := range topics {
		fx.publish(fmt.Sprint("in-", i), 0, 3)
		fx.batch(fmt.Sprint("in-", i), 3, 250)
	}

	for i := range topics {
		fx.status(fmt.Sprint("in-", i), func(s TopicStatus) bool {
			return s.State == api.Refused && s.Backlog == 250 && s.OldestAge > 0
		})
	}

	fx.cloud.set(func() { fx.cloud.deny = "" })

	for i := range topics {
		fx.publish(fmt.Sprint("in-", i), 250, 255)
	}

	for i := range topics {
		fx.expect(fmt.Sprint("out-", i), 255)
		if s := fx.awaitDrained(fmt.Sprint("in-", i)); s.Duplicates+s.NameConflicts+s.Repeated != 0 {
			t.Errorf("%+v", s)
		}
	}

	fx.cloud.until(t, "the other producers to close", func() bool { return len(fx.cloud.names) <= fewProducers })
}

func TestTopicsWithoutBacklogKeepTheirProducers(t *testing.T) {
	const topics, rounds = fewProducers, 5
	fx := newFewProducersFixture(t, func(o *Options) { o.ProducerTurn = time.Millisecond })
	for round := range rounds {
		for i := range topics {
			fx.publish(fmt.Sprint("in-", i), round, round+1)
			fx.expect(fmt.Sprint("out-", i), round+1)
		}
	}

	fx.cloud.set(func() {
		if fx.cloud.creations != topics {
			t.Errorf("%d topics opened %d producers", topics, fx.cloud.creations)
		}
	})
}

func TestContinuousSendersKeepProducerForTheirTurn(t *testing.T) {
	const holders, rounds = fewProducers, 5
	fx := newFewProducersFixture(t, func(o *Options) { o.ProducerTurn = time.Hour })
	for round := range rounds {
		for i := range holders {
			fx.publish(fmt.Sprint("in-", i), round, round+1)
			fx.expect(fmt.Sprint("out-", i), round+1)
		}

		if round == 1 {
			fx.publish("in-late", 0, 1)
			fx.status("in-late", func(s TopicStatus) bool { return s.Queued })
		}
	}

	fx.cloud.set(func() {
		if fx.cloud.creations != holders {
			t.Errorf("%d topics opened %d producers", holders, fx.cloud.creations)
		}
	})
}

func TestQueuedTopicsHaveNoGoroutine(t *testing.T) {
	const topics = 10
	fx := newFewProducersFixture(t, func(o *Options) { o.ProducerTurn = time.Hour })
	for i := range topics {
		fx.publish(fmt.Sprint("in-", i), 0, 3)
		if i < fewProducers {
			fx.awaitDrained(fmt.Sprint("in-", i))
		} else {
			fx.status(fmt.Sprint("in-", i), func(s TopicStatus) bool { return s.Queued })
		}
	}

	fx.awaitResting()
}

func TestIdleOpenProducersTakeWhatTheyCountFor(t *testing.T) {
	if raceEnabled {
		t.Skip("the race detector enlarges stacks")
	}

	// Stacks are counted in whole spans, so one measurement varies by a tenth with their placement.
	var sizes [3]int64
	for i := range sizes {
		t.Run(fmt.Sprint(i), func(t *testing.T) { sizes[i] = measureIdleProducer(t) })
	}

	slices.Sort(sizes[:])
	t.Logf("%d bytes per producer", sizes)
	if median := sizes[1]; median > ProducerBytes {
		t.Errorf("a producer takes %d bytes, but counts for %d", median, ProducerBytes)
	}
}

// measureIdleProducer returns the bytes that closing a producer frees.
func measureIdleProducer(t *testing.T) int64 {
	const topics = 300

	fx := newFixture(t, func(o *Options) { o.Routes[0].Compression = route.CompressionZstd })

	// Forwarders that run at once leave gaps between the producers' stacks, which would count as in use.
	for i := range topics {
		fx.publish(fmt.Sprint("in-", i), 0, 1)
		fx.expect(fmt.Sprint("out-", i), 1)

		// A new stack has the average size at the last collection, which must not depend on GOGC or other tests.
		if i%10 == 0 {
			runtime.GC()
		}
	}

	fx.awaitResting()
	fx.cloud.until(t, "every topic to have a producer", func() bool { return len(fx.cloud.names) == topics })
	open := resident()
	fx.pause()
	fx.cloud.until(t, "the producers to close", func() bool { return len(fx.cloud.names) == 0 })

	return (open - resident()) / topics
}

func TestBlockedTopicsHoldNoProducer(t *testing.T) {
	const topics = 10
	fx := newFewProducersFixture(t, func(o *Options) {
		o.Routes = append(o.Routes, Route{Name: "paused", From: "paused-*", To: "out-paused-{1}"})
	})
	fx.cloud.set(func() {
		fx.cloud.refuse = func(topic string) (pulsarpb.ServerError, bool) {
			return pulsarpb.ServerError_AuthorizationError, strings.Contains(topic, "refused")
		}
	})
	if err := fx.up.Pause(fx.context(), "paused"); err != nil {
		t.Fatal(err)
	}

	for i := range topics {
		fx.publish(fmt.Sprint("paused-", i), 0, 3)
	}

	fx.awaitResting()

	for i := range topics {
		fx.publish(fmt.Sprint("in-refused-", i), 0, 3)
		fx.status(fmt.Sprint("in-refused-", i), inState(api.Refused))
	}

	fx.publish("in-healthy", 0, 3)
	fx.expect("out-healthy", 3)

	fx.cloud.set(func() { fx.cloud.refuse = nil })
	if err := fx.up.Resume(fx.context(), "paused"); err != nil {
		t.Fatal(err)
	}

	for i := range topics {
		fx.expect(fmt.Sprint("out-refused-", i), 3)
		fx.expect(fmt.Sprint("out-paused-", i), 3)
	}
}

// Connections fail for some topics, as when one broker of the cloud is down.
func TestTopicsThatCannotConnectReleaseTheirSlots(t *testing.T) {
	fx := newFewProducersFixture(t, func(o *Options) { o.OperationTimeout = 500 * time.Millisecond })
	owners := map[string]string{}
	dead := "pulsar://" + wiretest.ReservedAddr(t)

	for i := range fewProducers {
		owners[fmt.Sprint("persistent://public/default/out-down-", i)] = dead
	}

	fx.cloud.set(func() { fx.cloud.owners = owners })

	for i := range fewProducers {
		fx.publish(fmt.Sprint("in-down-", i), 0, 3)
		fx.status(fmt.Sprint("in-down-", i), inState(api.BackingOff))
	}

	fx.publish("in-healthy", 0, 3)
	fx.expect("out-healthy", 3)
}

// During an outage, large entries of many topics leave memory for local consumers.
func TestWaitingTopicsLeaveMemoryForReads(t *testing.T) {
	t.Parallel()
	const topics = 40
	fx := newFixture(t, func(o *Options) {
		o.ReceiptTimeout = time.Minute
		o.OperationTimeout = time.Minute
	})
	fx.cloud.set(func() { fx.cloud.deny = "not yet" })

	for i := range topics {
		fx.put(fmt.Sprint("in-", i), &pulsarpb.MessageMetadata{}, edge.EntryMetadata{}, make([]byte, 300<<10))
	}

	for i := range topics {
		fx.status(fmt.Sprint("in-", i), inState(api.Refused))
	}

	fx.cloud.until(t, "half of the memory for reads to be free", func() bool {
		used, limit := fx.broker.Memory().Usage(memory.PoolRead)
		return used < limit/2
	})
	fx.cloud.set(func() { fx.cloud.deny = "" })

	for i := range topics {
		fx.cloud.frames(t, fmt.Sprint("out-", i), 1)
	}
}

// Routed topics stay loaded, so their number is limited before clients run out of memory.
func TestRoutedTopicsAreChargedToMemoryLimit(t *testing.T) {
	t.Parallel()
	fx := newFixture(t, nil)
	fx.brokerOptions = func(o *broker.Options) { o.Memory = memory.NewLimiter(1 << 20) }
	fx.restart(fx.up.opts)
	topics := 0
	for ; ; topics++ {
		name := fmt.Sprint("in-", topics)
		if _, err := fx.broker.Open(fx.context(), mustName(t, name), true); err != nil {
			if !errors.Is(err, edge.ErrLimit) || !strings.Contains(err.Error(), "uplink route") {
				t.Fatalf("topic %d: %v", topics, err)
			}

			break
		}

		fx.publish(name, 0, 2)
		fx.expect(fmt.Sprint("out-", topics), 2)
	}

	fx.publish("not-routed", 0, 1)
	if err := fx.broker.Delete(fx.context(), mustName(t, "in-0"), true); err != nil {
		t.Fatal(err)
	}

	fx.cloud.until(t, "room for a new routed topic", func() bool {
		_, err := fx.broker.Open(fx.context(), mustName(t, "in-new"), true)
		return err == nil
	})
}

// Topics with a long backlog do not starve other topics.
func TestBusyTopicsTakeTurns(t *testing.T) {
	const topics, each = 3 * fewProducers, 200
	fx := newFewProducersFixture(t, func(o *Options) {
		o.ProducerTurn = 20 * time.Millisecond
		o.MaxBatchBytes = 1 << 10
		o.Routes[0].RateLimit = 1
		o.Routes = append(o.Routes, Route{From: "urgent"})
	})
	for i := range topics {
		fx.batch(fmt.Sprint("in-", i), 0, each)
	}

	fx.cloud.until(t, "a busy topic to send", func() bool { return len(fx.cloud.topics) > 0 })
	fx.publish("urgent", 0, 1)
	fx.expect("urgent", 1)

	routes := fx.up.opts.Routes
	routes[0].RateLimit = 0
	if err := fx.up.Reload(routes, 0); err != nil {
		t.Fatal(err)
	}

	for i := range topics {
		fx.expect(fmt.Sprint("out-", i), each)
	}
}

// resident returns the bytes in use by the heap and all stacks.
func resident() int64 {
	runtime.GC()
	runtime.GC() // collect what finalizers released
	var m runtime.MemStats
	runtime.ReadMemStats(&m)

	return int64(m.HeapAlloc + m.StackInuse)
}

// Five hundred topics with one route each drain quickly after an outage, and use little memory when
// idle.
func TestFiveHundredTopics(t *testing.T) {
	const each, soon, small = 10, 5 * time.Second, 60 << 10
	topics := 500
	if raceEnabled {
		topics = 50
	} else if testing.Short() {
		topics = 150
	}

	fx := newFixture(t, func(o *Options) {
		o.Routes = nil
		o.IdleTimeout = 500 * time.Millisecond
		for i := range topics {
			o.Routes = append(o.Routes, Route{From: fmt.Sprint("in-", i), To: fmt.Sprint("out-", i)})
		}
	})
	empty := resident()
	fx.cloud.set(func() { fx.cloud.deny = "not yet" })

	for i := range topics {
		fx.publish(fmt.Sprint("in-", i), 0, each)
	}

	fx.cloud.set(func() { fx.cloud.deny = "" })
	begin := time.Now()
	cpu := cpuTime()

	for i := range topics {
		fx.expect(fmt.Sprint("out-", i), each)
	}

	took := time.Since(begin)
	cpu = cpuTime() - cpu
	fx.cloud.until(t, "all topics to be idle", func() bool {
		for _, f := range fx.up.forwarders() {
			if f.State() != api.Idle {
				return false
			}
		}

		return len(fx.cloud.names) == 0
	})
	fx.cloud.set(func() { clear(fx.cloud.topics) })
	perTopic := (resident() - empty) / int64(topics)
	t.Logf("drained %d messages on %d topics in %v with %v of CPU time; %d bytes per idle topic",
		topics*each, topics, took.Round(time.Millisecond), cpu.Round(time.Millisecond), perTopic)
	if raceEnabled {
		return
	}

	if cpu > soon || perTopic > small { // CPU time does not depend on the machine's load
		t.Errorf("CPU time %v or %d bytes per topic exceeds the limit", cpu, perTopic)
	}
}

// lineCounter counts the lines of a log.
type lineCounter struct{ lines atomic.Int64 }

func (c *lineCounter) Write(b []byte) (int, error) {
	c.lines.Add(1)
	return len(b), nil
}

// Topics that are refused for an hour, scaled to four seconds, are retried rarely. Neither the log
// nor memory grows with the attempts.
func TestLongRefusalKeepsLogAndMemoryBounded(t *testing.T) {
	const each, short, hour = 10, 120 * time.Millisecond, 12 * 120 * time.Millisecond // short represents five minutes
	reasons := map[string]pulsarpb.ServerError{
		"forbidden":  pulsarpb.ServerError_AuthorizationError,
		"full":       pulsarpb.ServerError_ProducerBlockedQuotaExceededException,
		"fenced":     pulsarpb.ServerError_ProducerFenced,
		"terminated": pulsarpb.ServerError_TopicTerminatedError,
	}
	var logged lineCounter
	fx := newFixture(t, func(o *Options) {
		o.BackoffMin = time.Millisecond
		o.BackoffMax = 10 * time.Millisecond
		o.RefusedBackoffMax = short
		o.Logger = slog.New(slog.NewTextHandler(&logged, nil))
		o.OnStateChange = func() { logged.lines.Add(1) } // the caller logs failing topics, not the uplink
	})
	asked := map[string]int{}
	began := time.Now()
	fx.cloud.set(func() {
		fx.cloud.refuse = func(topic string) (pulsarpb.ServerError, bool) {
			asked[topic]++
			reason, _, _ := strings.Cut(strings.TrimPrefix(topic, "persistent://public/default/out-"), "-")
			code, bad := reasons[reason]
			return code, bad
		}
	})

	for reason := range reasons {
		for i := range each {
			fx.publish(fmt.Sprint("in-", reason, "-", i), 0, 20)
		}
	}

	fx.publish("in-allowed", 0, 20)
	fx.expect("out-allowed", 20)
	time.Sleep(hour / 2) // let the backoff reach its maximum
	before := resident()
	lines := logged.lines.Load()
	time.Sleep(hour)
	grown := resident() - before
	more := logged.lines.Load() - lines

	for range 5 { // attempts that are in progress hold memory too, but not in every sample
		time.Sleep(short / 10)
		grown = min(grown, resident()-before)
	}

	fx.cloud.set(func() {
		limit := int(40 * time.Since(began) / hour) // about ten at first, then one per 2.5 scaled minutes
		for topic, n := range asked {
			if n > limit {
				t.Errorf("%s had %d attempts, want at most %d", topic, n, limit)
			}
		}

		fx.cloud.refuse = nil
	})
	t.Logf("%d log lines at first, %d during the hour; memory grew by %d bytes", lines, more, grown)
	if lines == 0 {
		t.Error("the refusals were never reported")
	}

	if more > 20 || grown > 1<<20 { // the fake cloud's records take some memory too
		t.Errorf("got %d more log lines and %d more bytes, want at most 20 and 1 MiB", more, grown)
	}

	for reason := range reasons {
		fx.expect(fmt.Sprint("out-", reason, "-", 0), 20)
	}
}

// cpuTime returns the CPU time that this process has used.
func cpuTime() time.Duration {
	var u syscall.Rusage
	_ = syscall.Getrusage(syscall.RUSAGE_SELF, &u) // fails only on bad arguments
	return time.Duration(u.Utime.Nano() + u.Stime.Nano())
}
