package main

import "time"

// failoverDelay is how long a Failover subscription may take to announce its active consumer.
const failoverDelay = 1400 * time.Millisecond

// failoverScenarios cover the choice of the active consumer.
func failoverScenarios() []scenario {
	sub := func(c conn, name, more string) step {
		return c.subscribe(1, "t", "s", "Failover", `consumer_name:"`+name+`" `+more)
	}
	part := func(c conn, topic, name, more string) step {
		return c.subscribe(1, topic, "s", "Failover", `consumer_name:"`+name+`" `+more)
	}

	return []scenario{
		{name: "failover-alone", steps: []step{
			a.producer(1, "t", ""), a.publish(1, "m0"), sub(b, "one", earliest).waitFor(failoverDelay), b.flow(1, 9),
			b.ack(1, "m0"), a.publish(1, "m1"), b.redeliver(1, ""),
		}},
		{name: "failover-priority", steps: []step{
			a.producer(1, "t", ""),
			sub(b, "one", "priority_level:1").waitFor(failoverDelay),
			b.flow(1, 9),
			a.publish(1, "m0"),
			sub(c, "two", "priority_level:0").waitFor(failoverDelay),
			c.flow(1, 9).waitFor(failoverDelay),
			a.publish(1, "m1"),
			c.closeConsumer(1).waitFor(failoverDelay),
			a.publish(1, "m2"),
		}},
		{name: "failover-same-name", steps: []step{
			a.producer(1, "t", ""),
			sub(b, "one", "").waitFor(failoverDelay),
			b.flow(1, 9),
			a.publish(1, "m0"),
			sub(c, "one", "").waitFor(failoverDelay),
			c.flow(1, 9).waitFor(failoverDelay),
			a.publish(1, "m1"),
			c.closeConsumer(1).waitFor(failoverDelay),
			a.publish(1, "m2"),
		}},
		{name: "failover-standby", steps: []step{
			a.producer(1, "t", ""), sub(b, "one", "").waitFor(failoverDelay),
			sub(c, "two", "priority_level:1").waitFor(failoverDelay), c.flow(1, 9), b.flow(1, 9), a.publish(1, "m0 m1"),
			b.ack(1, "m0"), c.closeConsumer(1).waitFor(failoverDelay),
			sub(c, "two", "priority_level:1").waitFor(failoverDelay), c.flow(1, 9),
			b.drop().waitFor(failoverDelay), c.ack(1, "m1"),
		}},
		{name: "failover-standby-acks", steps: []step{
			a.producer(1, "t", ""), sub(b, "one", "").waitFor(failoverDelay),
			sub(c, "two", "priority_level:1").waitFor(failoverDelay), b.flow(1, 9), c.flow(1, 9), a.publish(1, "m0 m1"),
			c.ack(1, "m0"), c.redeliver(1, ""), b.redeliver(1, ""), c.stats(1), b.stats(1),
		}},
		{name: "failover-seek-standby", steps: []step{
			a.producer(1, "t", ""),
			sub(b, "one", "").waitFor(failoverDelay),
			sub(c, "two", "priority_level:1").waitFor(failoverDelay),
			b.flow(1, 9),
			a.publish(1, "m0 m1"),
			b.cumulative(1, "m1"),
			c.seek(1, "$m0").waitFor(failoverDelay),
			sub(b, "one", "").waitFor(failoverDelay),
			b.flow(1, 9).waitFor(failoverDelay),
		}},
		{name: "failover-even", steps: []step{
			admin("PUT", "/admin/v2/persistent/{ns}/{p}-t/partitions", "2"),
			a.producer(1, "t-partition-0", ""),
			part(b, "t-partition-0", "b", "").waitFor(failoverDelay),
			part(c, "t-partition-0", "a", "").waitFor(failoverDelay),
			b.flow(1, 9),
			c.flow(1, 9).waitFor(failoverDelay),
			a.publish(1, "m0"),
			c.drop().waitFor(failoverDelay),
		}},
		{name: "failover-odd", steps: []step{
			admin("PUT", "/admin/v2/persistent/{ns}/{p}-t/partitions", "2"),
			a.producer(1, "t-partition-1", ""),
			part(b, "t-partition-1", "b", "").waitFor(failoverDelay),
			part(c, "t-partition-1", "a", "").waitFor(failoverDelay),
			b.flow(1, 9),
			c.flow(1, 9).waitFor(failoverDelay),
			a.publish(1, "m0"),
			part(a, "t-partition-1", "c", "").waitFor(failoverDelay),
			b.drop().waitFor(failoverDelay),
			a.flow(1, 9),
			a.publish(1, "m1"),
		}},
		{name: "failover-odd-priority", steps: []step{
			admin("PUT", "/admin/v2/persistent/{ns}/{p}-t/partitions", "2"),
			part(b, "t-partition-1", "b", "priority_level:1").waitFor(failoverDelay),
			part(c, "t-partition-1", "a", "").waitFor(failoverDelay),
			part(a, "t-partition-1", "c", "").waitFor(failoverDelay),
		}},
	}
}

// keySharedScenarios cover Key_Shared in AUTO_SPLIT mode.
func keySharedScenarios() []scenario {
	sub := func(c conn, name, more string) step {
		return c.subscribe(1, "t", "s", "Key_Shared", `consumer_name:"`+name+`" `+more)
	}
	// The key hashes are 27058 for "a", 41358 for "order-42" and 5536 for "key-1".
	keys := func(n string) step {
		return together(a.keyed(1, "a", "a"+n), a.keyed(1, "order-42", "o"+n), a.keyed(1, "key-1", "k"+n))
	}

	return []scenario{
		{name: "keys-split", steps: []step{
			a.producer(1, "t", ""),
			sub(b, "one", ""),
			sub(c, "two", ""),
			b.flow(1, 99),
			c.flow(1, 99),
			keys("0"),
			keys("1"),
			a.publish(1, "none"),
			a.send(1, "x0", "", `ordering_key:"order-42" partition_key:"key-1"`),
			a.send(1, "x1", "", `partition_key:"a2V5LTE=" partition_key_b64_encoded:true`),
			a.send(1, "x2", "sequence_id:77", `producer_name:"q"`),
			a.batch(1, "b0", 3, "", `partition_key:"order-42"`),
		}},
		{name: "keys-join-waits", steps: []step{
			a.producer(1, "t", ""), sub(b, "one", earliest), b.flow(1, 99), keys("0"), sub(c, "two", ""),
			c.flow(1, 99), keys("1"),
			b.ack(1, "a0"), b.ack(1, "k0"), b.ack(1, "o0"), keys("2"),
		}},
		{name: "keys-leave", steps: []step{
			a.producer(1, "t", ""), sub(b, "one", ""), sub(c, "two", ""), b.flow(1, 99), c.flow(1, 99), keys("0"),
			keys("1"), c.ack(1, "k0"), c.closeConsumer(1), keys("2"),
		}},
		{name: "keys-join-leave", steps: []step{
			a.producer(1, "t", ""), sub(b, "one", ""), b.flow(1, 99), keys("0"), sub(c, "two", ""), c.flow(1, 99),
			keys("1"), b.drop(), keys("2"),
		}},
		{name: "keys-blocked-owner", steps: []step{
			a.producer(1, "t", ""), sub(b, "one", ""), sub(c, "two", ""), c.flow(1, 99), keys("0"), keys("1"),
			b.flow(1, 1), b.flow(1, 99),
		}},
		{name: "keys-redelivered", steps: []step{
			a.producer(1, "t", ""), sub(b, "one", ""), sub(c, "two", ""), b.flow(1, 99), c.flow(1, 99), keys("0"),
			keys("1"), c.redeliver(1, "k0"), c.redeliver(1, ""), c.ack(1, "a0 k0"), c.redeliver(1, ""),
		}},
		{name: "keys-out-of-order", steps: []step{
			a.producer(1, "t", ""),
			sub(b, "one", "keySharedMeta{keySharedMode:AUTO_SPLIT allowOutOfOrderDelivery:true}"),
			b.flow(1, 99),
			keys("0"),
			sub(c, "two", "keySharedMeta{keySharedMode:AUTO_SPLIT allowOutOfOrderDelivery:true}"),
			c.flow(1, 99),
			keys("1"),
			sub(a, "three", ""),
		}},
		{name: "keys-three", steps: []step{
			a.producer(1, "t", ""), sub(b, "one", ""), sub(c, "two", ""), sub(a, "three", ""), a.flow(1, 99),
			b.flow(1, 99), c.flow(1, 99), keys("0"), b.drop(), keys("1"), c.drop(), keys("2"),
		}},
		{name: "keys-cumulative", steps: []step{
			a.producer(1, "t", ""), sub(b, "one", ""), b.flow(1, 99), keys("0"),
			b.cumulative(1, "k0"), b.redeliver(1, ""),
		}},
	}
}

// stickyScenarios cover Key_Shared with explicit hash ranges.
func stickyScenarios() []scenario {
	sub := func(c conn, id int, more string) step {
		return c.subscribe(id, "t", "s", "Key_Shared", "keySharedMeta{keySharedMode:STICKY "+more+"}")
	}
	keys := func(n string) step {
		return together(a.keyed(1, "a", "a"+n), a.keyed(1, "order-42", "o"+n), a.keyed(1, "key-1", "k"+n))
	}

	return []scenario{
		{name: "sticky", steps: []step{
			a.producer(1, "t", ""), sub(b, 1, "hashRanges{start:0 end:27058}"),
			sub(c, 1, "hashRanges{start:41358 end:41358}"), b.flow(1, 99), c.flow(1, 99),
			keys("0"), c.closeConsumer(1), keys("1"), sub(c, 2, "hashRanges{start:27059 end:65535}"), c.flow(2, 99),
		}},
		{name: "sticky-unowned", steps: []step{
			a.producer(1, "t", ""), sub(b, 1, "hashRanges{start:0 end:9}"), b.flow(1, 99), keys("0"),
			sub(c, 1, "hashRanges{start:10 end:30000} hashRanges{start:40000 end:65535}"), c.flow(1, 99),
		}},
		{name: "sticky-refused", steps: []step{
			sub(a, 1, ""),
			sub(a, 2, "hashRanges{start:10 end:5}"),
			sub(a, 3, "hashRanges{start:0 end:100}"),
			sub(b, 1, "hashRanges{start:100 end:200}"),
			sub(b, 2, "hashRanges{start:101 end:70000}"),
			sub(b, 3, "hashRanges{start:-5 end:-1}"),
		}},
		{name: "sticky-modes", steps: []step{
			a.subscribe(1, "t", "s", "Key_Shared", ""),
			sub(b, 1, "hashRanges{start:0 end:100}"),
			a.closeConsumer(1),
			sub(b, 2, "hashRanges{start:0 end:100}"),
			a.subscribe(2, "t", "s", "Key_Shared", ""),
		}},
	}
}

// priorityLevelScenarios cover priority levels as consumers join, leave and run out of permits.
func priorityLevelScenarios() []scenario {
	sub := func(c conn, id int, kind, level string) step {
		return c.subscribe(id, "t", "s", kind, "priority_level:"+level)
	}
	one := func(labels ...string) step {
		var all []step
		for _, l := range labels {
			all = append(all, a.publish(1, l))
		}

		return together(all...)
	}

	return fullOnly([]scenario{
		{name: "level-backlog", steps: []step{
			a.producer(1, "t", ""), admin("PUT", "/admin/v2/persistent/{ns}/{p}-t/subscription/s", ""),
			a.publish(1, sequence("m", 12)), sub(b, 1, "Shared", "1"), sub(c, 1, "Shared", "0"), b.flow(1, 4),
			c.flow(1, 5), c.flow(1, 1), b.flow(1, 9),
		}},
		{name: "level-returns", steps: []step{
			a.producer(1, "t", ""), sub(b, 1, "Shared", "1"), sub(c, 1, "Shared", "0"), c.flow(1, 2), b.flow(1, 9),
			a.publish(1, "m0"), a.publish(1, "m1"), a.publish(1, "m2"), a.publish(1, "m3"), b.redeliver(1, "m2"),
			c.flow(1, 9), b.redeliver(1, ""), c.redeliver(1, "m0"), b.closeConsumer(1),
		}},
		{name: "level-leaves", steps: []step{
			a.producer(1, "t", ""), sub(b, 1, "Shared", "2"), sub(c, 1, "Shared", "0"), sub(c, 2, "Shared", "1"),
			b.flow(1, 99), c.flow(1, 99), c.flow(2, 99), a.publish(1, "m0"), c.closeConsumer(1), a.publish(1, "m1"),
			c.closeConsumer(2), a.publish(1, "m2"),
		}},
		{name: "level-joins", steps: []step{
			a.producer(1, "t", ""), sub(b, 1, "Shared", "5"), b.flow(1, 99), a.publish(1, "m0"),
			sub(c, 1, "Shared", "3"), a.publish(1, "m1"), c.flow(1, 1), a.publish(1, "m2"), a.publish(1, "m3"),
			sub(c, 2, "Shared", "0"), c.flow(2, 1), a.publish(1, "m4"), a.publish(1, "m5"),
		}},
		{name: "level-negative", steps: []step{
			a.producer(1, "t", ""), sub(b, 1, "Shared", "0"), sub(c, 1, "Shared", "-1"), b.flow(1, 99), c.flow(1, 99),
			a.publish(1, "m0"), a.publish(1, "m1"), sub(c, 2, "Shared", "-2147483648"),
			c.flow(2, 9), a.publish(1, "m2"),
		}},
		{name: "level-keys", steps: []step{
			a.producer(1, "t", ""),
			b.subscribe(1, "t", "s", "Key_Shared", `consumer_name:"one" priority_level:1`),
			c.subscribe(1, "t", "s", "Key_Shared", `consumer_name:"two"`),
			b.flow(1, 99),
			c.flow(1, 99),
			together(a.keyed(1, "a", "a0"), a.keyed(1, "order-42", "o0"), a.keyed(1, "key-1", "k0")),
		}},
		{name: "level-burst", steps: []step{
			a.producer(1, "t", ""), sub(b, 1, "Shared", "1"), sub(c, 1, "Shared", "0"), b.flow(1, 99), c.flow(1, 3),
			one("m0", "m1", "m2", "m3", "m4", "m5"), c.flow(1, 2), one("m6", "m7", "m8"),
		}},
		{name: "level-failover-negative", steps: []step{
			a.producer(1, "t", ""),
			b.subscribe(1, "t", "s", "Failover", `consumer_name:"one"`).waitFor(failoverDelay),
			c.subscribe(1, "t", "s", "Failover", `consumer_name:"two" priority_level:-3`).waitFor(failoverDelay),
			b.flow(1, 9),
			c.flow(1, 9),
			a.publish(1, "m0"),
		}},
	})
}
