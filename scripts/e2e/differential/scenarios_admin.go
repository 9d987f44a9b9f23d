package main

import "time"

// schemaScenarios cover the schema registry.
func schemaScenarios() []scenario {
	const text = `schema{name:"s" schema_data:"" type:String}`
	const number = `schema{name:"s" schema_data:"" type:Int32}`
	const record = `schema{name:"r" type:Avro schema_data:"{\"type\":\"record\",\"name\":\"R\",\"fields\":[{\"name\":\"a\",\"type\":\"int\"}]}"}`
	const wider = `schema{name:"r" type:Avro schema_data:"{\"type\":\"record\",\"name\":\"R\",\"fields\":[{\"name\":\"a\",\"type\":\"int\"},{\"name\":\"b\",\"type\":[\"null\",\"int\"],\"default\":null}]}"}`
	get := func(more string) step { return a.cmd("GET_SCHEMA", `topic:"`+fullName("t")+`" `+more) }
	make := func(more string) step { return a.cmd("GET_OR_CREATE_SCHEMA", `topic:"`+fullName("t")+`" `+more) }

	return []scenario{
		{
			name: "schema-none",
			steps: []step{
				get(""), a.producer(1, "t", ""), get(""), get(`schema_version:""`),
				get(`schema_version:"\000\000\000\000\000\000\000\000"`),
			},
		},
		{name: "schema-primitive", steps: []step{
			a.producer(1, "t", text), get(""), a.producer(2, "t", number), a.producer(3, "t", ""),
			b.subscribe(1, "t", "s", "Shared", text), b.subscribe(2, "t", "u", "Shared", number),
			b.subscribe(3, "t", "v", "Shared", ""),
		}},
		{
			name: "schema-get-or-create",
			steps: []step{
				make(text), a.producer(1, "t", ""), make(text), make(text), make(number),
				get(`schema_version:"\000\000\000\000\000\000\000\001"`),
				make(`schema{name:"Bytes" schema_data:"" type:None}`),
			},
		},
		{
			name: "schema-avro",
			steps: []step{
				a.producer(1, "t", record), a.producer(2, "t", wider), get(""),
				get(`schema_version:"\000\000\000\000\000\000\000\000"`), a.producer(3, "t", record),
				a.producer(4, "t", text),
			},
		},
		{
			name: "schema-by-consumer",
			steps: []step{
				b.subscribe(1, "t", "s", "Shared", record),
				get(""),
				a.producer(1, "t", wider),
				b.subscribe(2, "t", "s", "Shared", record),
				b.subscribe(3, "t", "s", "Shared", text),
			},
		},
	}
}

// adminScenarios cover admin operations on topics that have clients.
func adminScenarios() []scenario {
	const path = "/admin/v2/persistent/{ns}/{p}-t"

	return []scenario{
		{name: "unload", steps: []step{
			a.producer(1, "t", `producer_name:"p"`),
			b.subscribe(1, "t", "s", "Shared", ""),
			b.flow(1, 100),
			a.publish(1, "m0 m1"),
			b.redeliver(1, "m0"),
			admin("PUT", path+"/unload", ""),
			a.publish(1, "lost").unanswered(),
			b.flow(1, 5),
			b.ackWith(1, "Individual", "m0", "request_id:77").unanswered(),
			// Under its old ID, the producer would have to resend the unanswered message first.
			a.cmd("LOOKUP", `topic:"`+fullName("t")+`"`),
			a.producer(2, "t", `producer_name:"p" epoch:1`),
			a.publish(2, "m2"),
			b.subscribe(1, "t", "s", "Shared", ""),
			b.flow(1, 100),
			b.lastID(1),
		}},
		{name: "delete", steps: []step{
			a.producer(1, "t", ""),
			a.publish(1, "m0"),
			b.subscribe(1, "t", "s", "Shared", ""),
			admin("DELETE", path, ""),
			admin("DELETE", path+"?force=true", "").waitFor(300 * time.Millisecond),
			a.publish(1, "lost").unanswered(),
			b.subscribe(1, "t", "s", "Shared", earliest),
			b.flow(1, 9),
			b.lastID(1),
		}},
		{name: "delete-subscription", steps: []step{
			a.producer(1, "t", ""),
			b.subscribe(1, "t", "s", "Shared", ""),
			admin("DELETE", path+"/subscription/s", ""),
			admin("DELETE", path+"/subscription/s?force=true", ""),
			admin("DELETE", path+"/subscription/s", ""),
			b.flow(1, 5),
			b.subscribe(1, "t", "s", "Exclusive", ""),
		}},
		{name: "terminate", steps: []step{
			a.producer(1, "t", ""), b.subscribe(1, "t", "s", "Exclusive", ""), b.flow(1, 100), a.publish(1, "m0 m1"),
			admin("POST", path+"/terminate", ""),
			a.publish(1, "lost").unanswered(), a.producer(2, "t", ""), b.ack(1, "m0"), b.ack(1, "m1"),
			c.subscribe(1, "t", "u", "Exclusive", earliest), c.flow(1, 9), c.lastID(1),
		}},
		{name: "reset-cursor", steps: []step{
			a.producer(1, "t", ""), b.subscribe(1, "t", "s", "Shared", ""), b.flow(1, 100), a.publish(1, "m0 m1"),
			b.ack(1, "m0 m1"), admin("POST", path+"/subscription/s/resetcursor/1", ""),
			b.subscribe(1, "t", "s", "Shared", ""), b.flow(1, 100),
		}},
		{name: "skip", steps: []step{
			a.producer(1, "t", ""),
			admin("PUT", path+"/subscription/s", ""),
			a.publish(1, "m0 m1 m2"),
			admin("POST", path+"/subscription/s/skip/1", ""),
			topicStats("t", "subscriptions/s/msgBacklog"),
			b.subscribe(1, "t", "s", "Shared", ""),
			b.flow(1, 1),
			admin("POST", path+"/subscription/s/skip_all", ""),
			b.flow(1, 9),
			topicStats("t", "subscriptions/s/msgBacklog"),
		}},
	}
}

// policyScenarios cover topic policies that change while clients are connected.
func policyScenarios() []scenario {
	const path = "/admin/v2/persistent/{ns}/{p}-t/"
	// Pulsar applies topic policies asynchronously, through a system topic.
	set := func(rule, body string) step { return admin("POST", path+rule, body).waitFor(2 * time.Second) }
	unset := func(rule string) step { return admin("DELETE", path+rule, "").waitFor(2 * time.Second) }

	return fullOnly([]scenario{
		{name: "policy-producers", steps: []step{
			a.producer(1, "t", ""), a.producer(2, "t", ""), set("maxProducers", "1"), a.publish(1, "m0"),
			a.publish(2, "m1"), b.producer(1, "t", ""), a.closeProducer(1), b.producer(1, "t", ""),
			a.closeProducer(2), b.producer(1, "t", ""), b.producer(2, "t", ""), set("maxProducers", "0"),
			b.producer(2, "t", ""), unset("maxProducers"), b.producer(3, "t", ""),
		}},
		{name: "policy-consumers", steps: []step{
			a.subscribe(1, "t", "s", "Shared", ""),
			a.subscribe(2, "t", "u", "Shared", ""),
			set("maxConsumers", "2"),
			b.subscribe(1, "t", "s", "Shared", ""),
			a.closeConsumer(1),
			b.subscribe(1, "t", "s", "Shared", ""),
			b.subscribe(2, "t", "r", "Exclusive", fromStart),
			set("maxConsumers", "1"),
			a.flow(2, 5),
			unset("maxConsumers"),
			b.subscribe(2, "t", "r", "Exclusive", fromStart),
		}},
		{name: "policy-consumers-of-subscription", steps: []step{
			a.subscribe(1, "t", "s", "Shared", ""),
			set("maxConsumersPerSubscription", "1"),
			b.subscribe(1, "t", "s", "Shared", ""),
			b.subscribe(2, "t", "u", "Failover", `consumer_name:"one"`).waitFor(failoverDelay),
			a.subscribe(2, "t", "u", "Failover", `consumer_name:"two"`).waitFor(failoverDelay),
			a.closeConsumer(1),
			b.subscribe(1, "t", "s", "Shared", ""),
		}},
		{name: "policy-subscriptions", steps: []step{
			a.subscribe(1, "t", "s", "Shared", ""),
			set("maxSubscriptionsPerTopic", "1"),
			b.subscribe(1, "t", "u", "Shared", ""),
			b.subscribe(2, "t", "r", "Exclusive", fromStart),
			b.subscribe(3, "t", "s", "Shared", ""),
			admin("PUT", path+"subscription/v", ""),
			unset("maxSubscriptionsPerTopic"),
			b.subscribe(1, "t", "u", "Shared", ""),
		}},
		{name: "policy-unacked", steps: []step{
			a.producer(1, "t", ""), b.subscribe(1, "t", "s", "Shared", earliest), b.flow(1, 100), a.publish(1, "m0 m1"),
			set("maxUnackedMessagesOnConsumer", "3"), a.publish(1, "m2"), a.publish(1, "m3"),
			a.publish(1, "m4"), b.stats(1),
			b.ack(1, "m0"), b.stats(1), b.ack(1, "m1 m2"), b.stats(1), set("maxUnackedMessagesOnConsumer", "0"),
			a.publish(1, "m5 m6 m7 m8"), b.stats(1), unset("maxUnackedMessagesOnConsumer"), a.publish(1, "m9"),
		}},
		{name: "policy-unacked-lowered", steps: []step{
			a.producer(1, "t", ""), b.subscribe(1, "t", "s", "Shared", earliest), b.flow(1, 100),
			a.publish(1, "m0 m1 m2 m3 m4"), set("maxUnackedMessagesOnConsumer", "2"), a.publish(1, "m5"),
			a.publish(1, "m6"), b.stats(1),
			b.ack(1, "m0 m1 m2"), b.stats(1), b.ack(1, "m3 m4"), b.stats(1), b.ack(1, "m5"), b.stats(1),
		}},
		{name: "policy-unacked-subscription", steps: []step{
			a.producer(1, "t", ""), b.subscribe(1, "t", "s", "Shared", earliest),
			c.subscribe(1, "t", "s", "Shared", ""), set("maxUnackedMessagesOnSubscription", "3"), b.flow(1, 100),
			c.flow(1, 100), a.publish(1, "m0"), a.publish(1, "m1"), a.publish(1, "m2"), a.publish(1, "m3"),
			a.publish(1, "m4"), b.stats(1), b.ack(1, "m0"), b.ack(1, "m2"), c.ack(1, "m1"), b.stats(1), c.drop(),
		}},
		{name: "policy-ttl", steps: []step{
			a.producer(1, "t", ""),
			b.subscribe(1, "t", "s", "Shared", earliest),
			a.publish(1, "m0 m1"),
			set("messageTTL", "3600"),
			admin("GET", path+"messageTTL", ""),
			admin("POST", path+"subscription/s/expireMessages/1", "").waitFor(time.Second),
			b.flow(1, 9),
			topicStats("t", "subscriptions/s/msgBacklog"),
			a.publish(1, "m2"),
			b.lastID(1),
			unset("messageTTL"),
			admin("GET", path+"messageTTL", ""),
		}},
		{name: "policy-expire-held", steps: []step{
			a.producer(1, "t", ""), b.subscribe(1, "t", "s", "Shared", earliest), b.flow(1, 9),
			a.publish(1, "m0 m1").waitFor(2 * time.Second),
			admin("POST", path+"subscription/s/expireMessages/1", "").waitFor(time.Second), b.stats(1),
			b.redeliver(1, ""), b.ack(1, "m0"), b.stats(1),
			a.publish(1, "m2"), b.lastID(1), topicStats("t", "subscriptions/s/msgBacklog"),
		}},
		{name: "policy-expire-exclusive", steps: []step{
			a.producer(1, "t", ""), b.subscribe(1, "t", "s", "Exclusive", earliest), b.flow(1, 1),
			a.publish(1, "m0 m1").waitFor(2 * time.Second),
			admin("POST", path+"subscription/s/expireMessages/1", "").waitFor(time.Second), b.lastID(1), b.flow(1, 5),
			b.redeliver(1, ""), a.publish(1, "m2"),
		}},
	})
}
