package main

import (
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"time"
)

// expandTimes replaces {in N} with the Unix time in milliseconds, N milliseconds from now.
func (sess *session) expandTimes(text string) string {
	return regexp.MustCompile(`\{in (-?\d+)\}`).ReplaceAllStringFunc(text, func(s string) string {
		n, _ := strconv.ParseInt(s[len("{in "):len(s)-1], 10, 64)
		return fmt.Sprint(time.Now().UnixMilli() + n)
	})
}

// publishDelayed publishes a message with a delivery delay of ms milliseconds.
func (c conn) publishDelayed(id int, label string, ms int) step {
	return c.send(id, label, "", fmt.Sprintf("deliver_at_time:{in %d}", ms))
}

const (
	// delayMillis is the usual delivery delay. Pulsar may deliver a second early, and the preceding
	// steps must be complete by then.
	delayMillis = 4000
	// delayWait is how long to wait for a delayed message. Pulsar checks once per second.
	delayWait = 6500 * time.Millisecond
)

// delayScenarios cover delayed delivery.
func delayScenarios() []scenario {
	to := func(kind string) []step {
		return []step{a.producer(1, "t", ""), b.subscribe(1, "t", "s", kind, earliest), b.flow(1, 100)}
	}
	with := func(name, kind string, steps ...step) scenario {
		return scenario{name: "delay-" + name, steps: slices.Concat(to(kind), steps)}
	}
	three := together(a.publishDelayed(1, "d0", delayMillis), a.publish(1, "m0"),
		a.publishDelayed(1, "d1", delayMillis))
	wait := a.cmd("PING", "").waitFor(delayWait)

	return fullOnly([]scenario{
		with("shared", "Shared", three, b.stats(1), b.lastID(1),
			topicStats("t", "subscriptions/s/msgBacklog", "subscriptions/s/msgDelayed"), wait, b.stats(1),
			topicStats("t", "subscriptions/s/msgBacklog", "subscriptions/s/msgDelayed")),
		with("keys", "Key_Shared", three, b.stats(1), wait),
		with("exclusive", "Exclusive", three),
		with("failover", "Failover", b.cmd("PING", "").waitFor(failoverDelay), three,
			topicStats("t", "subscriptions/s/msgDelayed")),
		with("past", "Shared", a.publishDelayed(1, "d0", -5000), a.publish(1, "m0"),
			a.send(1, "d1", "", "deliver_at_time:0"), a.send(1, "d2", "", "deliver_at_time:-1"),
			a.send(1, "d3", "", "deliver_at_time:1")),
		with("order", "Shared", together(a.publishDelayed(1, "d0", delayMillis+4000),
			a.publishDelayed(1, "d1", delayMillis), a.publish(1, "m0")), wait, wait),
		with("ack-before", "Shared", three, b.ack(1, "d0"), b.ack(1, "m0"), b.lastID(1), wait),
		with("ack-after", "Shared", three, wait, b.ack(1, "d0"), b.redeliver(1, ""), b.ack(1, "d1 m0"),
			b.redeliver(1, ""), topicStats("t", "subscriptions/s/msgBacklog")),
		with("redeliver-before", "Shared", three, b.redeliver(1, "m0"), b.redeliver(1, ""), wait),
		with("redeliver-foreign", "Shared", three, b.redeliver(1, "d0 d1"), wait, b.redeliver(1, "d1")),
		with("drop", "Shared", three, b.drop(), b.subscribe(1, "t", "s", "Shared", ""), b.flow(1, 100), wait),
		with("leave-before-due", "Shared", three, c.subscribe(1, "t", "s", "Shared", ""), c.flow(1, 100),
			b.closeConsumer(1), wait),
		with("absent-when-due", "Shared", three, b.drop(), wait,
			b.subscribe(1, "t", "s", "Shared", ""), b.flow(1, 100)),
		with("permits", "Shared", b.closeConsumer(1), b.subscribe(1, "t", "s", "Shared", ""),
			together(a.publishDelayed(1, "d0", delayMillis), a.publish(1, "m0 m1")), b.flow(1, 1), b.stats(1), wait,
			b.flow(1, 1), b.flow(1, 1)),
		with("batch", "Shared", together(a.batch(1, "b0", 3, "", "deliver_at_time:{in 4000}"), a.publish(1, "m0")),
			topicStats("t", "subscriptions/s/msgDelayed"), wait,
			b.ackBatch(1, "Individual", "b0", "6"), b.redeliver(1, "")),
		with("seek", "Shared", three, b.ack(1, "m0"), b.seek(1, "$d0"), b.subscribe(1, "t", "s", "Shared", ""),
			b.flow(1, 100), wait),
		with("unloaded", "Shared", three, a.drop(), b.drop(),
			admin("PUT", "/admin/v2/persistent/{ns}/{p}-t/unload", ""),
			b.subscribe(1, "t", "s", "Shared", "").waitFor(500*time.Millisecond), b.flow(1, 100), wait),
		with("becomes-exclusive", "Shared", three, b.closeConsumer(1),
			b.subscribe(1, "t", "s", "Exclusive", ""), b.flow(1, 100)),
		with("far", "Shared", a.send(1, "d0", "", "deliver_at_time:9223372036854775807"), a.publish(1, "m0"),
			topicStats("t", "subscriptions/s/msgDelayed")),
	}, "delay-past")
}
