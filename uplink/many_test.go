package uplink

import (
	"fmt"
	"log/slog"
	"runtime"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"wayside/uplink/api"
	"wayside/wire/pulsarpb"
)

// resident is what the heap and all stacks take now, in bytes.
func resident() int64 {
	runtime.GC()
	runtime.GC() // what finalizers held
	var m runtime.MemStats
	runtime.ReadMemStats(&m)
	return int64(m.HeapAlloc + m.StackInuse)
}

// Five hundred topics, each with a route of its own, go as soon as the cloud is there again, and
// cost little when nothing is left.
func TestFiveHundredTopics(t *testing.T) {
	const each, soon, small = 10, 5 * time.Second, 60 << 10
	topics := 500
	if raced {
		topics = 50
	}
	r := newFixture(t, func(o *Options) {
		o.Routes, o.IdleTimeout = nil, 500*time.Millisecond
		for i := range topics {
			o.Routes = append(o.Routes, Route{From: fmt.Sprint("in-", i), To: fmt.Sprint("out-", i)})
		}
	})
	empty := resident()
	r.cloud.set(func() { r.cloud.deny = "not yet" })
	for i := range topics {
		r.publish(fmt.Sprint("in-", i), 0, each)
	}
	r.cloud.set(func() { r.cloud.deny = "" })
	begin, worked := time.Now(), cpuTime()
	for i := range topics {
		r.expect(fmt.Sprint("out-", i), each)
	}
	took, worked := time.Since(begin), cpuTime()-worked
	r.cloud.until(t, "all to rest", func() bool {
		for _, f := range r.up.forwarders() {
			if f.reporter.status().State != api.Idle {
				return false
			}
		}
		return len(r.cloud.names) == 0
	})
	r.cloud.set(func() { clear(r.cloud.topics) })
	costs := (resident() - empty) / int64(topics)
	t.Logf("%d messages on %d topics after %v, of which %v work, %d bytes for an idle topic",
		topics*each, topics, took.Round(time.Millisecond), worked.Round(time.Millisecond), costs)
	if raced {
		return
	}
	if worked > soon || costs > small { // a machine that has more to do takes longer
		t.Errorf("%v are too long, or %d bytes too much", worked, costs)
	}
}

// counter counts the lines of a log.
type counter struct{ lines atomic.Int64 }

func (c *counter) Write(b []byte) (int, error) {
	c.lines.Add(1)
	return len(b), nil
}

// A cloud that refuses topics for an hour, here four seconds, is asked a few times each, and neither
// the log nor memory grow with the attempts.
func TestAnHourOfRefusals(t *testing.T) {
	const each, short, hour = 10, 300 * time.Millisecond, 12 * 300 * time.Millisecond // short stands for five minutes
	reasons := map[string]pulsarpb.ServerError{
		"forbidden": pulsarpb.ServerError_AuthorizationError, "full": pulsarpb.ServerError_ProducerBlockedQuotaExceededException,
		"fenced": pulsarpb.ServerError_ProducerFenced, "terminated": pulsarpb.ServerError_TopicTerminatedError,
	}
	var said counter
	r := newFixture(t, func(o *Options) {
		o.BackoffMin, o.BackoffMax, o.RefusedBackoffMax = time.Millisecond, 10*time.Millisecond, short
		o.Logger = slog.New(slog.NewTextHandler(&said, nil))
	})
	asked := map[string]int{}
	r.cloud.set(func() {
		r.cloud.refuse = func(topic string) (pulsarpb.ServerError, bool) {
			asked[topic]++
			reason, _, _ := strings.Cut(strings.TrimPrefix(topic, "persistent://public/default/out-"), "-")
			code, bad := reasons[reason]
			return code, bad
		}
	})
	for reason := range reasons {
		for i := range each {
			r.publish(fmt.Sprint("in-", reason, "-", i), 0, 20)
		}
	}
	r.publish("in-welcome", 0, 20)
	r.expect("out-welcome", 20)
	time.Sleep(hour / 2) // the pauses are long by now
	before, lines := resident(), said.lines.Load()
	time.Sleep(hour)
	grown, more := resident()-before, said.lines.Load()-lines
	r.cloud.set(func() {
		for topic, n := range asked {
			if n > 60 { // some ten at first, and then one in two and a half minutes
				t.Errorf("%s was asked for %d times", topic, n)
			}
		}
		r.cloud.refuse = nil
	})
	t.Logf("%d lines at first, %d in the hour, %d bytes more", lines, more, grown)
	if more > 20 || grown > 1<<20 { // the stub remembers what was said
		t.Errorf("%d lines and %d bytes more", more, grown)
	}
	for reason := range reasons {
		r.expect(fmt.Sprint("out-", reason, "-", 0), 20)
	}
}

// cpuTime returns the CPU time that this process has used.
func cpuTime() time.Duration {
	var u syscall.Rusage
	_ = syscall.Getrusage(syscall.RUSAGE_SELF, &u) // fails only on bad arguments
	return time.Duration(u.Utime.Nano() + u.Stime.Nano())
}
