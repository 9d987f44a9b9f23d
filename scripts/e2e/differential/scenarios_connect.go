package main

import "time"

// handshakeScenarios cover the handshake and liveness checks.
func handshakeScenarios() []scenario {
	return []scenario{
		{name: "connect", steps: []step{
			a.raw(),
			a.cmd("CONNECT",
				`client_version:"x" protocol_version:21 auth_method_name:"none" feature_flags{supports_broker_entry_metadata:true}`),
			a.cmd("PING", ""),
		}},
		{
			name:  "connect-old-version",
			steps: []step{a.raw(), a.cmd("CONNECT", `client_version:"x" protocol_version:12`)},
		},
		{name: "connect-without-version", steps: []step{a.raw(), a.cmd("CONNECT", `client_version:"x"`)}},
		{name: "connect-through-proxy", steps: []step{
			a.raw(),
			a.cmd("CONNECT",
				`client_version:"x" protocol_version:20 proxy_to_broker_url:"elsewhere:6650" auth_method_name:"strange" auth_data:"x"`),
		}},
		{
			name: "connect-pipelined",
			steps: []step{
				a.raw(), together(a.cmd("CONNECT", handshake), a.cmd("LOOKUP", `topic:"{p}-t"`), a.cmd("PING", "")),
			},
		},
		{name: "connect-twice", steps: []step{
			a.raw(), a.cmd("CONNECT", handshake), a.cmd("CONNECT", handshake),
		}},
		{name: "command-before-connect", steps: []step{a.raw(), a.cmd("LOOKUP", `topic:"x"`)}},
		{name: "ping-before-connect", steps: []step{a.raw(), a.cmd("PING", ""), a.cmd("CONNECT", handshake)}},
		{name: "auth-response-unasked", steps: []step{
			a.cmd("AUTH_RESPONSE", `response{auth_method_name:"none" auth_data:""} protocol_version:21`),
		}},
		{name: "auth-response-empty", steps: []step{a.cmd("AUTH_RESPONSE", `protocol_version:21`)}},
		{name: "exclusive-mute-holder", steps: []step{
			a.subscribe(1, "t", "s", "Exclusive", ""),
			a.mute(),
			b.subscribe(1, "t", "s", "Exclusive", "").waitFor(5500 * time.Millisecond),
		}},
		{name: "producer-mute-holder", steps: []step{
			a.producer(1, "t", `producer_name:"p"`),
			a.mute(),
			b.producer(1, "t", `producer_name:"p"`).waitFor(5500 * time.Millisecond),
		}},
	}
}

// malformedScenarios cover invalid frames and unexpected commands.
func malformedScenarios() []scenario {
	broken := func(name, text string) scenario {
		return scenario{name: "frame-" + name, steps: []step{a.raw(), a.cmd("CONNECT", handshake), a.bytes(text)}}
	}

	return []scenario{
		broken("command-too-long", "00000009 00000006 0812920100"),
		broken("total-too-small", "00000003 000000"),
		broken("command-empty", "00000004 00000000"),
		broken("too-large", "7fffffff 00000005"),
		broken("not-protobuf", "00000009 00000005 ffffffffff"),
		broken("unknown-type", "00000006 00000002 0847"),
		broken("unknown-type-large", "00000007 00000003 08e807"),
		broken("without-command", "00000006 00000002 0804"),
		broken("required-missing", "00000008 00000004 08076a00"),
		broken("bytes-after-ping", "0000000b 00000005 0812920100 abcd"),
		{name: "broker-command-connected", steps: []step{a.cmd("CONNECTED", `server_version:"x"`)}},
		{
			name:  "broker-command-message",
			steps: []step{a.cmd("MESSAGE", `consumer_id:1 message_id{ledgerId:1 entryId:1}`)},
		},
		{name: "broker-command-success", steps: []step{a.cmd("SUCCESS", `request_id:1`)}},
		{name: "broker-command-error", steps: []step{a.cmd("ERROR", `request_id:1 error:UnknownError message:"x"`)}},
		{name: "broker-command-receipt", steps: []step{a.cmd("SEND_RECEIPT", `producer_id:1 sequence_id:1`)}},
		{name: "pong-unasked", steps: []step{a.cmd("PONG", ""), a.cmd("PING", "")}},
	}
}

// lookupScenarios cover lookups, partition metadata and topic names.
func lookupScenarios() []scenario {
	look := func(topic string) step { return a.cmd("LOOKUP", `topic:"`+topic+`"`) }
	parts := func(topic, more string) step { return a.cmd("PARTITIONED_METADATA", `topic:"`+topic+`" `+more) }

	return []scenario{
		{name: "lookup", steps: []step{
			look(fullName("t")), look("{p}-short"), look("public/default/{p}-short"),
			a.cmd("LOOKUP", `topic:"`+fullName("t")+`" request_id:18446744073709551615`),
			look(fullName("t-partition-3")), parts(fullName("t"), "metadata_auto_creation_enabled:false"),
		}},
		{name: "lookup-invalid", steps: []step{
			look("a/b"), look("persistent://public/default/"), look("persistent://pub lic/default/x"), look(""),
			look("strange://public/default/x"),
		}},
		{
			name:  "lookup-no-namespace",
			steps: []step{look("persistent://public/none/x"), look("persistent://none/none/x")},
		},
		{
			name:  "lookup-listener",
			steps: []step{a.cmd("LOOKUP", `topic:"`+fullName("t")+`" advertised_listener_name:"other"`)},
		},
		{name: "partitions-plain", steps: []step{
			parts(fullName("t"), ""),
			parts(fullName("t"), "metadata_auto_creation_enabled:false"),
			a.producer(1, "t", ""),
			parts(fullName("t"), "metadata_auto_creation_enabled:false"),
			parts(fullName("t-partition-0"), ""),
			parts(fullName("t-partition-01"), ""),
			parts(fullName("t-partition-x"), ""),
		}},
		{name: "partitions-made", steps: []step{
			admin("PUT", "/admin/v2/persistent/{ns}/{p}-t/partitions", "3"),
			parts(fullName("t"), ""),
			parts(fullName("t"), "metadata_auto_creation_enabled:false"),
			parts(fullName("t-partition-1"), ""),
			parts(fullName("t-partition-3"), ""),
			parts(fullName("t-partition-01"), ""),
			a.producer(1, "t-partition-1", ""),
			a.publish(1, "m0"),
			a.subscribe(1, "t-partition-1", "s", "Exclusive", earliest),
			a.flow(1, 5),
			a.lastID(1),
			a.producer(2, "t-partition-3", ""),
			a.subscribe(2, "t-partition-7", "s", "Exclusive", ""),
			admin("POST", "/admin/v2/persistent/{ns}/{p}-t/partitions", "5"),
			parts(fullName("t"), ""),
			a.producer(3, "t-partition-3", ""),
		}},
		{name: "partitioned-base", steps: []step{
			admin("PUT", "/admin/v2/persistent/{ns}/{p}-t/partitions", "2"),
			a.producer(1, "t", ""), a.subscribe(1, "t", "s", "Exclusive", ""),
		}},
		{
			name: "partitions-invalid",
			steps: []step{
				parts("a/b", ""),
				parts("persistent://public/none/x", ""),
				parts("persistent://public/default/", ""),
			},
		},
		{name: "fixed-topics", profile: "fixed", steps: []step{
			look(fullName("t")),
			parts(fullName("t"), ""),
			a.producer(1, "t", ""),
			a.subscribe(1, "t", "s", "Exclusive", ""),
			admin("PUT", "/admin/v2/persistent/{ns}/{p}-t", ""),
			parts(fullName("t"), ""),
			a.producer(2, "t", ""),
			a.subscribe(2, "t", "s", "Exclusive", ""),
		}},
		{name: "namespace-missing", steps: []step{
			a.producer(1, "persistent://public/none/x", ""),
			a.subscribe(1, "persistent://public/none/x", "s", "Exclusive", ""),
		}},
		{name: "names-invalid", steps: []step{
			a.producer(1, "a/b", ""),
			a.subscribe(1, "a/b", "s", "Exclusive", ""),
			a.producer(2, "persistent://public/default/", ""),
		}},
		{name: "names-short", steps: []step{
			a.producer(1, "persistent://public/default/{p}-t", ""), a.cmd("PRODUCER", `topic:"{p}-t" producer_id:2`),
			a.cmd("SUBSCRIBE",
				`topic:"public/default/{p}-t" subscription:"s" subType:Exclusive consumer_id:0 initialPosition:Earliest`),
			a.flow(0, 9), a.publish(1, "m0"), a.publish(2, "m1"),
			a.cmd("GET_TOPICS_OF_NAMESPACE", `namespace:"public/default" topics_pattern:"public/default/{p}.*"`),
		}},
		{name: "names-odd", steps: []step{
			a.producer(1, "persistent://{ns}/{p} blank%41+ü?&#", ""), a.publish(1, "m0"),
			a.subscribe(1, "persistent://{ns}/{p} blank%41+ü?&#", "s", "Exclusive", earliest), a.flow(1, 9),
			a.cmd("GET_TOPICS_OF_NAMESPACE", `namespace:"{ns}" topics_pattern:"{ns}/{p}.*"`),
		}},
	}
}

// topicListScenarios cover GET_TOPICS_OF_NAMESPACE.
func topicListScenarios() []scenario {
	list := func(more string) step { return a.cmd("GET_TOPICS_OF_NAMESPACE", more) }

	return []scenario{
		{name: "list", steps: []step{
			list(`namespace:"{ns}" topics_pattern:"{ns}/{p}.*"`),
			a.producer(1, "a", ""), a.subscribe(1, "b", "s", "Shared", ""),
			admin("PUT", "/admin/v2/persistent/{ns}/{p}-c/partitions", "2"),
			list(`namespace:"{ns}" topics_pattern:"{ns}/{p}.*"`),
			list(`namespace:"{ns}" topics_pattern:"{ns}/{p}-[ac].*"`),
			list(`namespace:"{ns}" topics_pattern:"^persistent://{ns}/{p}-a$"`),
			list(`namespace:"{ns}" topics_pattern:"{ns}/{p}-none" topics_hash:"00000000"`),
			list(`namespace:"{ns}" mode:ALL topics_pattern:"{ns}/{p}.*"`),
			list(`namespace:"{ns}" mode:NON_PERSISTENT topics_pattern:"{ns}/{p}.*"`),
		}},
		{
			name:  "topics-missing-namespace",
			steps: []step{list(`namespace:"public/none"`), list(`namespace:"none/none" mode:ALL`)},
		},
		{
			name:  "topics-bad-pattern",
			steps: []step{a.producer(1, "a", ""), list(`namespace:"public/fixed" topics_pattern:"public/fixed/{p}[("`)},
		},
		{name: "topics-bad-namespace", steps: []step{list(`namespace:"x"`)}},
	}
}

// watchScenarios cover topic list watchers.
func watchScenarios() []scenario {
	watch := func(c conn, id int, more string) step {
		return c.request("WATCH_TOPIC_LIST", `watcher_id:`+string(rune('0'+id))+` request_id:{r} `+more)
	}
	mine := `namespace:"{ns}" topics_pattern:"{ns}/{p}-.*"`
	closes := func(c conn, id int) step {
		return c.request("WATCH_TOPIC_LIST_CLOSE", `request_id:{r} watcher_id:`+string(rune('0'+id)))
	}
	const path = "/admin/v2/persistent/{ns}/{p}-"
	create := func(topic string) step { return admin("PUT", path+topic, "") }
	remove := func(topic string) step { return admin("DELETE", path+topic+"?force=true", "") }

	return fullOnly([]scenario{
		{name: "watch-empty", steps: []step{watch(b, 1, mine), a.producer(1, "t", ""), b.cmd("PING", "")}},
		{
			name: "watch-list",
			steps: []step{
				a.producer(1, "t", ""),
				a.producer(2, "u", ""),
				create("v"),
				watch(b, 1, mine),
				watch(b, 2, `namespace:"{ns}" topics_pattern:"persistent://{ns}/{p}-t"`),
				watch(b, 3, `namespace:"{ns}" topics_pattern:"{ns}/{p}-[tu]"`),
			},
		},
		{name: "watch-changes", steps: []step{
			watch(b, 1, mine), create("t"), a.producer(1, "u", ""), a.subscribe(1, "v", "s", "Shared", ""), remove("t"),
			a.closeProducer(1), remove("u"), create("t"), remove("v"),
		}},
		{
			name:  "watch-same",
			steps: []step{create("t"), watch(b, 1, mine), create("t"), a.producer(1, "t", ""), a.closeProducer(1)},
		},
		{
			name: "watch-hash",
			steps: []step{
				watch(b, 1, mine+` topics_hash:"00000000"`), create("t"), b.drop(),
				watch(b, 1, mine+` topics_hash:"00000000"`), watch(b, 2, mine+` topics_hash:""`), create("u"),
			},
		},
		{name: "watch-reconnect", steps: []step{
			watch(b, 1, `namespace:"{ns}" topics_pattern:"{ns}/{p}-none"`),
			create("t"),
			b.drop(),
			create("u"),
			watch(b, 1, mine),
			watch(b, 2, `namespace:"{ns}" topics_pattern:"{ns}/{p}-none" topics_hash:"00000000"`),
		}},
		{
			name: "watch-nothing",
			steps: []step{
				create("t"), watch(b, 1, `namespace:"{ns}" topics_pattern:"{ns}/{p}-none"`), create("u"), remove("u"),
				watch(b, 2, `namespace:"{ns}" topics_pattern:""`),
			},
		},
		{
			name: "watch-no-namespace",
			steps: []step{
				watch(b, 1, `namespace:"public/none" topics_pattern:"public/none/.*"`),
				watch(b, 2, `namespace:"none/none" topics_pattern:".*x"`),
				b.cmd("PING", ""),
			},
		},
		{
			name:  "watch-bad-namespace",
			steps: []step{watch(b, 1, `namespace:"x" topics_pattern:"x"`), b.cmd("PING", "")},
		},
		{
			name:  "watch-bad-pattern",
			steps: []step{watch(b, 1, `namespace:"{ns}" topics_pattern:"{ns}/{p}[("`), b.cmd("PING", "")},
		},
		{
			name:  "watch-long-pattern",
			steps: []step{watch(b, 1, `namespace:"{ns}" topics_pattern:"`+sequence("", 30)+`"`), b.cmd("PING", "")},
		},
		{
			name: "watch-close",
			steps: []step{
				watch(b, 1, mine), create("t"), closes(b, 1), create("u"), closes(b, 1), closes(b, 9),
				watch(b, 1, mine), create("v"),
			},
		},
		{
			name: "watch-same-id",
			steps: []step{
				watch(b, 1, `namespace:"{ns}" topics_pattern:"{ns}/{p}-t"`),
				watch(b, 1, `namespace:"{ns}" topics_pattern:"{ns}/{p}-u"`), create("t"), create("u"),
				closes(b, 1), create("v"),
			},
		},
		{
			name: "watch-two",
			steps: []step{
				watch(b, 1, mine), watch(b, 2, mine), watch(c, 1, mine), create("t"), c.drop(), remove("t"),
				closes(b, 2), create("u"),
			},
		},
		{name: "watch-partitions", steps: []step{
			admin("PUT", path+"t/partitions", "2"),
			watch(b, 1, mine),
			a.producer(1, "t-partition-0", ""),
			admin("PUT", path+"u/partitions", "1"),
			admin("POST", path+"u/partitions", "2"),
			admin("PUT", path+"v/partitions", "1"),
			admin("DELETE", path+"v/partitions?force=true", ""),
		}},
		{
			name: "watch-non-persistent",
			steps: []step{
				watch(b, 1, mine),
				watch(b, 2, `namespace:"{ns}" topics_pattern:"non-persistent://{ns}/{p}-.*"`),
				a.producer(1, "non-persistent://{ns}/{p}-t", ""),
				a.closeProducer(1),
			},
		},
		{
			name: "watch-unload",
			steps: []step{
				a.producer(1, "t", ""),
				watch(b, 1, mine),
				admin("PUT", path+"t/unload", ""),
				a.producer(1, "t", "").waitFor(time.Second),
			},
		},
		{
			name: "watch-named-part",
			steps: []step{
				watch(b, 1, `namespace:"{ns}" topics_pattern:"{ns}/{p}-t"`),
				admin("PUT", path+"t/partitions", "1"),
				watch(b, 2, `namespace:"{ns}" topics_pattern:"{ns}/{p}-t"`),
				admin("PUT", path+"u-partition-x/partitions", "1"),
				create("u-partition-x"),
				create("u-partition-0"),
			},
		},
	}, "watch-changes")
}
