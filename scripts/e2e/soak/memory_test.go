package soak

import (
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	"wayside/scripts/e2e/harness"
	pb "wayside/wire/pulsarpb"
)

const (
	// limitMiB is the default limits.memory.
	limitMiB = 64
	// allowedMiB is the most anonymous memory that the broker may take under load, as docs/operations/sizing.md says.
	allowedMiB = 2*limitMiB + 16
	// floodNamespace holds the objects of a flood, so that one request deletes them.
	floodNamespace = "public/flood"
	floodTopic     = "persistent://" + floodNamespace + "/t"
	// memoryRefusal is part of the reason of every refusal for lack of memory.
	memoryRefusal = "limits.memory"
)

// flood is a broker under test, with its clients and its peak memory.
type flood struct {
	*harness.Broker
	t       *testing.T
	dir     string
	args    []string
	tlsAddr string
	peakMiB func() float64 // of the current process
	conns   []net.Conn
}

func startFlood(t *testing.T, args ...string) *flood {
	pair := harness.CertificateFile(t)
	f := &flood{t: t, dir: t.TempDir(), tlsAddr: harness.FreeAddr()}
	f.args = append(harness.Set("listen.pulsar_tls="+f.tlsAddr, "tls.cert_file="+pair, "tls.key_file="+pair,
		"limits.connections=20000",
		"limits.connections_per_address=20000", "topics.transactions=true"), args...)
	t.Cleanup(f.disconnect)
	f.start()

	return f
}

// start starts the broker and samples its anonymous memory.
func (f *flood) start() {
	f.Broker = harness.StartBroker(f.t, f.dir, f.args...)
	f.peakMiB = f.WatchMemory()
}

func (f *flood) checkMemory(when string) {
	f.t.Helper()
	if peak := f.peakMiB(); peak > allowedMiB {
		f.t.Fatalf("%s: anonymous memory reached %.1f MiB, want at most %v", when, peak, allowedMiB)
	}
}

func (f *flood) dial(secure bool) (*pipelineClient, error) {
	var conn net.Conn
	var err error
	if secure {
		conn, err = tls.Dial("tcp", f.tlsAddr, &tls.Config{InsecureSkipVerify: true}) //nolint:gosec // loopback
	} else {
		conn, err = net.Dial("tcp", f.Addr())
	}

	harness.Must(f.t, err)
	f.conns = append(f.conns, conn)

	return newPipelineClient(f.t, conn)
}

func (f *flood) client() *pipelineClient {
	f.t.Helper()
	c, err := f.dial(false)
	harness.Must(f.t, err)
	return c
}

func (f *flood) disconnect() {
	for _, conn := range f.conns {
		_ = conn.Close()
	}

	f.conns = nil
}

// request calls the admin API. The error is the body of a response that is not 2xx.
func (f *flood) request(method, path, body string) error {
	status, text, err := f.Do(method, path, body)
	if err == nil && status/100 != 2 {
		err = fmt.Errorf("status %d: %s", status, text)
	}

	return err
}

// concurrently runs n calls at once and returns their errors.
func concurrently(n int, call func(i int) error) error {
	errs := make([]error, n)
	var calls sync.WaitGroup
	for i := range n {
		calls.Go(func() { errs[i] = call(i) })
	}

	calls.Wait()

	return errors.Join(errs...)
}

// untilRefused calls create until it fails, which it must do with the given reason.
func (f *flood) untilRefused(reason string, create func(round int) error) {
	f.t.Helper()
	const maxRounds = 20_000
	for round := range maxRounds {
		err := create(round)
		f.checkMemory(fmt.Sprint("round ", round))
		if err == nil {
			continue
		}

		if !strings.Contains(err.Error(), reason) {
			f.t.Fatalf("round %d failed with %q, want a refusal that names %q", round, err, reason)
		}

		f.t.Logf("refused in round %d: %.200s", round, err)

		return
	}

	f.t.Fatalf("not refused after %d rounds", maxRounds)
}

// commandsUntilRefused pipelines the commands that next returns, 64 in each round.
func (f *flood) commandsUntilRefused(reason string, next func(c *pipelineClient, i int) proto.Message) {
	f.t.Helper()
	const window, roundsPerConnection = 64, 100
	var c *pipelineClient
	f.untilRefused(reason, func(round int) (err error) {
		if round%roundsPerConnection == 0 {
			if c, err = f.dial(false); err != nil {
				return err
			}
		}

		return c.pipeline(window, func(i int) proto.Message { return next(c, round*window+i) })
	})
}

// transientProducers creates a producer, publishes one message and closes it, 64 times.
func transientProducers(c *pipelineClient, command func(i int) *pb.CommandProducer) error {
	var ids []*uint64
	err := c.pipeline(64, func(i int) proto.Message {
		producer := command(i)
		ids = append(ids, producer.ProducerId)
		return producer
	})
	if err != nil {
		return err
	}

	for _, id := range ids {
		c.queueSend(id, []byte("x"), nil)
		c.queue(&pb.CommandCloseProducer{ProducerId: id, RequestId: c.id()}, nil)
	}

	_, err = c.responses(2 * len(ids))

	return err
}

// roundTrip publishes and consumes one message.
func (f *flood) roundTrip(topic string) {
	f.t.Helper()
	c := f.client()
	consumer := c.subscribeCommand(topic, "check", pb.CommandSubscribe_Shared)
	c.must(consumer)
	c.fill(topic, 1, []byte("x"), nil)
	c.must(c.ackCommand(consumer.ConsumerId, c.receive(consumer.ConsumerId, 1)...))
	f.disconnect()
}

// monitor requests what a dashboard or a Prometheus would, many times at once.
func (f *flood) monitor() {
	f.t.Helper()
	paths := []string{
		"/admin/v2/wayside/status",
		"/admin/v2/persistent/" + floodNamespace,
		"/admin/v2/persistent/" + floodNamespace + "/t/stats",
	}
	err := concurrently(6, func(i int) error {
		err := f.request("GET", paths[i%len(paths)], "")
		if err != nil && strings.Contains(err.Error(), "Not enough memory for these statistics") {
			return nil
		}

		return err
	})
	if err = errors.Join(err, f.request("GET", "/metrics", "")); err != nil {
		f.t.Fatal(err)
	}
}

func numbered(prefix string, i int) string { return fmt.Sprint(prefix, i) }

func keyValues(n, valueBytes int) (list []*pb.KeyValue) {
	for i := range n {
		list = append(list, &pb.KeyValue{
			Key:   proto.String(numbered("", i)),
			Value: proto.String(strings.Repeat("v", valueBytes)),
		})
	}

	return list
}

func jsonObject(members int) string {
	list := make([]string, members)
	for i := range list {
		list[i] = fmt.Sprintf(`"%d":""`, i)
	}

	return "{" + strings.Join(list, ",") + "}"
}

// Clients create each kind of object until the broker refuses. The broker stays within
// allowedMiB, serves again once the clients are gone, restarts within the limit
// on the same data, and accepts new objects after the old ones are deleted. Floods named
// full/... are slow variants of others.
func TestBuiltMemoryLimit(t *testing.T) {
	for _, floods := range []map[string]func(*flood){
		clientFloods(), subscriptionFloods(), requestFloods(), adminFloods(),
	} {
		for name, run := range floods {
			t.Run(name, func(t *testing.T) {
				if strings.HasPrefix(name, "full/") && !harness.Full() {
					t.Skip("runs with WAYSIDE_RUN=full")
				}

				f := startFlood(t, harness.Set("topics.deduplication=true")...)
				harness.Must(t, f.request("PUT", "/admin/v2/namespaces/"+floodNamespace, ""))
				f.client().must(&pb.CommandProducer{
					Topic:      proto.String(floodTopic),
					ProducerId: proto.Uint64(0),
					RequestId:  proto.Uint64(0),
				})
				f.roundTrip("existing")
				run(f)
				f.monitor()
				f.checkMemory("at the limit")
				t.Logf("peak %.1f MiB", f.peakMiB())
				f.checkRecovery()
			})
		}
	}
}

func (f *flood) checkRecovery() {
	f.disconnect()
	harness.Eventually(f.t, "the connections are closed", func() bool { return f.Metric("wayside_connections") == 0 })
	f.roundTrip("existing")
	f.Stop()
	f.checkMemory("until the stop")

	f.start()
	f.monitor()
	f.roundTrip("existing")
	f.checkMemory("after a restart")

	// Deleting thousands of topics takes a commit each; a few make room for a new one.
	var topics []string
	f.GetJSON(f.t, "/admin/v2/persistent/"+floodNamespace, &topics)

	for _, topic := range topics[:min(len(topics), 16)] {
		harness.Must(f.t, f.request("DELETE", "/admin/v2/"+strings.Replace(topic, ":/", "", 1)+"?force=true", ""))
	}

	for i := range 4 {
		_ = f.request("DELETE", numbered("/admin/v2/namespaces/public/n", i), "") // only some floods create these
		_ = f.request("DELETE", numbered("/admin/v2/tenants/t", i), "")
		_, _ = f.client().call(&pb.CommandEndTxn{
			RequestId:      proto.Uint64(1),
			TxnidMostBits:  proto.Uint64(0),
			TxnidLeastBits: proto.Uint64(uint64(i)),
			TxnAction:      pb.TxnAction_ABORT.Enum(),
		})
	}

	f.roundTrip("new")
	f.checkMemory("after deleting")
}

// clientFloods create connections, topics, producers and consumers.
func clientFloods() map[string]func(*flood) {
	connections := func(secure bool) func(*flood) {
		return func(f *flood) {
			f.untilRefused(memoryRefusal, func(int) error {
				c, err := f.dial(secure)
				if err != nil {
					return err
				}

				producer := c.producerCommand(floodTopic)
				if _, err = c.call(producer); err != nil {
					return err
				}

				c.queueSend(producer.ProducerId, make([]byte, 20<<10), nil) // grows the TLS buffers

				return c.flush()
			})
		}
	}
	topics := func(prefix string) func(*flood) {
		return func(f *flood) {
			c := f.client()
			f.untilRefused(memoryRefusal, func(round int) error {
				return transientProducers(c, func(i int) *pb.CommandProducer {
					return c.producerCommand(numbered(prefix, round*64+i))
				})
			})
		}
	}
	producers := func(topic func(i int) string, metadata []*pb.KeyValue) func(*flood) {
		return func(f *flood) {
			f.commandsUntilRefused(memoryRefusal, func(c *pipelineClient, i int) proto.Message {
				producer := c.producerCommand(topic(i))
				producer.Metadata = metadata
				return producer
			})
		}
	}
	fewTopics := func(i int) string { return numbered(floodTopic, i%20) }

	return map[string]func(*flood){
		"connections":                connections(false),
		"full/TLS connections":       connections(true),
		"topics":                     topics(floodTopic),
		"full/long topic names":      topics(floodTopic + strings.Repeat("n", 1900)),
		"full/topics with producers": producers(func(i int) string { return numbered(floodTopic, i) }, nil),
		"non-persistent topics":      producers(func(i int) string { return numbered("non-"+floodTopic, i) }, nil),
		"producers":                  producers(fewTopics, nil),
		"full/producer metadata":     producers(fewTopics, keyValues(2000, 0)),
		"producer names": func(f *flood) {
			c := f.client()
			name := strings.Repeat("n", 2000)
			f.untilRefused(memoryRefusal, func(round int) error {
				topic := numbered(floodTopic, round/24)
				if _, err := c.call(c.producerCommand(topic)); err != nil { // keeps the topic loaded
					return err
				}

				return transientProducers(c, func(i int) *pb.CommandProducer {
					producer := c.producerCommand(topic)
					producer.ProducerName = proto.String(numbered(name, round*64+i))
					return producer
				})
			})
		},
		"consumers": func(f *flood) {
			f.commandsUntilRefused(memoryRefusal, func(c *pipelineClient, i int) proto.Message {
				return c.subscribeCommand(fewTopics(i), "s", pb.CommandSubscribe_Key_Shared)
			})
		},
		"full/traffic at the limit": func(f *flood) {
			var publishers, stalled []*pipelineClient
			for range 8 {
				publishers = append(publishers, f.client())
				stalled = append(stalled, f.client())
			}

			producers := make([]*pb.CommandProducer, len(publishers))
			for i, c := range publishers {
				producers[i] = c.producerCommand(fewTopics(i))
				c.must(producers[i])
				consumer := stalled[i].subscribeCommand(fewTopics(i), "s", pb.CommandSubscribe_Shared)
				stalled[i].must(consumer)
				stalled[i].queue(&pb.CommandFlow{
					ConsumerId:     consumer.ConsumerId,
					MessagePermits: proto.Uint32(1 << 20),
				}, nil)
				stalled[i].must(&pb.CommandPing{}) // and never reads again
			}

			f.commandsUntilRefused(memoryRefusal, func(c *pipelineClient, i int) proto.Message {
				return c.producerCommand(fewTopics(i))
			})
			err := concurrently(len(publishers), func(i int) error {
				sizes := slices.Concat(slices.Repeat([]int{64 << 10}, 100), []int{1 << 20, 1 << 20},
					slices.Repeat([]int{100}, 500))
				for _, size := range sizes {
					publishers[i].queueSend(producers[i].ProducerId, make([]byte, size), nil)
				}

				_, err := publishers[i].responses(len(sizes))

				return err
			})
			harness.Must(f.t, err)
		},
		"full/largest messages at the limit":     largestMessages(0, 0),
		"full/mixed message sizes at two thirds": largestMessages(18_000, 200),
		"watchers": func(f *flood) {
			f.untilRefused("Unable to create topic list watcher", func(int) error {
				c, err := f.dial(false)
				if err != nil {
					return err
				}

				return c.pipeline(50, func(int) proto.Message {
					return &pb.CommandWatchTopicList{
						RequestId:     c.id(),
						WatcherId:     c.id(),
						Namespace:     proto.String(floodNamespace),
						TopicsPattern: proto.String("nothing"),
					}
				})
			})
		},
	}
}

// largestMessages publishes and consumes messages of the maximum size on four topics, each
// followed by the given number of small ones. First it creates idle producers: the given
// number, or as many as the broker accepts if that is 0.
func largestMessages(idleProducers, small int) func(*flood) {
	// Together the messages exceed the journal, so that the store also moves them to the main file.
	const topics, rounds = 4, 12
	topic := func(i int) string { return numbered(floodTopic, i%20) }

	return func(f *flood) {
		payload := make([]byte, 5<<20-100)
		var clients []func() error
		for i := range topics {
			publisher := f.client()
			receiver := f.client()
			producer := publisher.producerCommand(topic(i))
			consumer := receiver.subscribeCommand(topic(i), "s", pb.CommandSubscribe_Shared)
			publisher.must(producer)
			receiver.must(consumer)
			clients = append(clients, func() error {
				publisher.queueSend(producer.ProducerId, payload, nil)

				for range small {
					publisher.queueSend(producer.ProducerId, payload[:100], nil)
				}

				_, err := publisher.responses(1 + small)

				return err
			}, func() (err error) {
				receiver.queue(&pb.CommandFlow{
					ConsumerId:     consumer.ConsumerId,
					MessagePermits: proto.Uint32(uint32(1 + small)),
				}, nil)

				for receiver.messages = nil; len(receiver.messages) <= small && err == nil; {
					_, err = receiver.read()
				}

				return err
			})
		}

		if idleProducers == 0 {
			f.commandsUntilRefused(memoryRefusal, func(c *pipelineClient, i int) proto.Message {
				return c.producerCommand(topic(i))
			})
		}

		for range idleProducers / 500 {
			c := f.client()
			if err := c.pipeline(500, func(i int) proto.Message { return c.producerCommand(topic(i)) }); err != nil {
				f.t.Fatal(err)
			}
		}

		run := func(n, first, step int) {
			err := concurrently(len(clients)/step, func(i int) (err error) {
				for round := 0; round < n && err == nil; round++ {
					err = clients[first+i*step]()
				}

				return err
			})
			harness.Must(f.t, err)
		}
		run(rounds/3, 0, 2)   // publishers build a backlog,
		run(rounds/3*2, 0, 1) // which all consumers then read at once
	}
}

// subscriptionFloods create subscriptions and acknowledgement state.
func subscriptionFloods() map[string]func(*flood) {
	subscriptions := func(topics int, durable bool, properties []*pb.KeyValue) func(*flood) {
		return func(f *flood) {
			f.commandsUntilRefused(memoryRefusal, func(c *pipelineClient, i int) proto.Message {
				topic := floodTopic
				if i%topics > 0 {
					topic = numbered(topic, i%topics)
				}

				consumer := c.subscribeCommand(topic, numbered("s", i), pb.CommandSubscribe_Key_Shared)
				consumer.Durable = &durable
				consumer.SubscriptionProperties = properties

				return consumer
			})
		}
	}
	// acks acknowledges every second entry on one new subscription after the other.
	acks := func(
		entries int, payload []byte, edit func(*pb.MessageMetadata), ackSet []int64, inTransaction bool,
	) func(*flood) {
		return func(f *flood) {
			c := f.client()
			ledger := c.fill(floodTopic, entries, payload, edit)
			f.untilRefused(memoryRefusal, func(round int) error {
				consumer := c.subscribeCommand(floodTopic, numbered("s", round), pb.CommandSubscribe_Exclusive)
				if _, err := c.call(consumer); err != nil {
					return err
				}

				ack := c.ackCommand(consumer.ConsumerId)
				for entry := 1; entry < entries; entry += 2 {
					ack.MessageId = append(ack.MessageId, &pb.MessageIdData{
						LedgerId: ledger,
						EntryId:  proto.Uint64(uint64(entry)),
						AckSet:   ackSet,
					})
				}

				if inTransaction {
					txn, err := c.begin()
					if err != nil {
						return err
					}

					ack.TxnidMostBits = txn.TxnidMostBits
					ack.TxnidLeastBits = txn.TxnidLeastBits
					c.must(&pb.CommandAddSubscriptionToTxn{
						RequestId: c.id(), TxnidMostBits: txn.TxnidMostBits, TxnidLeastBits: txn.TxnidLeastBits,
						Subscription: []*pb.Subscription{{Topic: consumer.Topic, Subscription: consumer.Subscription}},
					})
				}

				_, err := c.call(ack)

				return err
			})
		}
	}
	largeBatch := func(m *pb.MessageMetadata) {
		m.NumMessagesInBatch = proto.Int32(64_000)
		m.Compression = pb.CompressionType_ZSTD.Enum()
		m.UncompressedSize = proto.Uint32(1 << 20)
	}

	return map[string]func(*flood){
		"subscriptions":                      subscriptions(20, true, nil),
		"readers":                            subscriptions(20, false, keyValues(1, 1000)),
		"subscription properties":            subscriptions(1, true, keyValues(1, 60_000)),
		"full/properties on many topics":     subscriptions(40, true, keyValues(1, 60_000)),
		"full/small subscription properties": subscriptions(40, true, keyValues(2000, 0)),
		"acknowledged ranges":                acks(40_000, []byte("x"), nil, nil, false),
		"batch acknowledgements": acks(100, make([]byte, 100), largeBatch,
			slices.Repeat([]int64{1}, 1000), false),
		"transactional acks": acks(10_000, []byte("x"), nil, []int64{1}, true),
		"oversized ack sets": func(f *flood) {
			c := f.client()
			ledger := c.fill(floodTopic, 200, []byte("x"), nil)
			consumer := c.subscribeCommand(floodTopic, "s", pb.CommandSubscribe_Shared)
			c.must(consumer)
			ackSet := make([]int64, 1<<16)
			ackSet[len(ackSet)-1] = 1
			for entry := range uint64(200) {
				c.must(c.ackCommand(consumer.ConsumerId,
					&pb.MessageIdData{LedgerId: ledger, EntryId: &entry, AckSet: ackSet}))
				f.checkMemory(numbered("ack ", int(entry)))
			}
		},
		"drained subscriptions": func(f *flood) {
			const entries = 30_000
			c := f.client()
			c.fill(floodTopic, entries, []byte("x"), nil)

			for i := range 20 {
				consumer := c.subscribeCommand(floodTopic, numbered("s", i), pb.CommandSubscribe_Shared)
				c.must(consumer)
				c.must(c.ackCommand(consumer.ConsumerId, c.receive(consumer.ConsumerId, entries)...))
				f.checkMemory(numbered("subscription ", i))
			}
		},
	}
}

// requestFloods send requests that are large, or many at once.
func requestFloods() map[string]func(*flood) {
	// burst sends the same commands on many connections at once. The broker may refuse them.
	burst := func(connections, commands int, command func(c *pipelineClient) proto.Message) func(*flood) {
		return func(f *flood) {
			clients := make([]*pipelineClient, connections)
			for i := range clients {
				clients[i] = f.client()
			}

			_ = concurrently(connections, func(i int) error {
				return clients[i].pipeline(commands, func(int) proto.Message { return command(clients[i]) })
			})
		}
	}
	schema := func(i, size int) *pb.Schema {
		text := fmt.Sprintf(`{"type":"record","name":"r","doc":%q,"fields":[{"name":"f%d","type":"int","default":0}]}`,
			strings.Repeat("d", size), i)
		return &pb.Schema{Name: proto.String("s"), Type: pb.Schema_Avro.Enum(), SchemaData: []byte(text)}
	}
	emptyPairs := slices.Repeat([]*pb.KeyValue{{Key: new(string), Value: new(string)}}, 170_000)
	tinyIDs := slices.Repeat([]*pb.MessageIdData{{LedgerId: new(uint64), EntryId: new(uint64)}}, 1<<16)

	return map[string]func(*flood){
		"commands with many fields": burst(8, 2, func(c *pipelineClient) proto.Message {
			producer := c.producerCommand(floodTopic)
			producer.Metadata = emptyPairs
			return producer
		}),
		"full/acks with many ids": burst(32, 2, func(c *pipelineClient) proto.Message {
			c.queue(c.ackCommand(c.id(), tinyIDs...), nil) // of an unknown consumer: no response
			return &pb.CommandPing{}
		}),
		"full/concurrent requests": burst(200, 64, func(c *pipelineClient) proto.Message {
			return c.subscribeCommand(floodTopic, numbered("s", int(c.nextID)), pb.CommandSubscribe_Shared)
		}),
		"schemas": func(f *flood) {
			c := f.client()
			f.untilRefused("schemas of topic", func(round int) error {
				_, err := c.call(&pb.CommandGetOrCreateSchema{
					RequestId: c.id(),
					Topic:     proto.String(floodTopic),
					Schema:    schema(round, 120_000),
				})

				return err
			})

			for range 6 { // clients that do not read their responses
				c := f.client()
				for range 200 {
					c.queue(&pb.CommandGetSchema{RequestId: c.id(), Topic: proto.String(floodTopic)}, nil)
				}

				harness.Must(f.t, c.flush())
			}

			// The responses fill the sockets and then the broker's buffers, until nothing moves.
			readShare := regexp.MustCompile(`wayside_memory_share_used_bytes\{.*share="read".*\} (\S+)`)
			var last string
			var unchanged int
			var filled bool
			harness.Eventually(f.t, "the unread responses stop growing", func() bool {
				time.Sleep(20 * time.Millisecond)
				metrics := f.Request(f.t, "GET", "/metrics", "")
				used := readShare.FindStringSubmatch(metrics)[1]
				if unchanged++; used != last {
					last = used
					unchanged = 0
				}

				filled = filled || used != "0"

				return filled && unchanged >= 5
			})
		},
		"transactions": func(f *flood) {
			c := f.client()
			f.untilRefused(memoryRefusal, func(int) error {
				txn, err := c.begin()
				if err != nil {
					return err
				}

				return c.pipeline(900, func(i int) proto.Message {
					return &pb.CommandAddPartitionToTxn{
						RequestId: c.id(), TxnidMostBits: txn.TxnidMostBits, TxnidLeastBits: txn.TxnidLeastBits,
						Partitions: []string{numbered(strings.Repeat("t", 100), i)},
					}
				})
			})
		},
	}
}

// adminFloods create objects over HTTP.
func adminFloods() map[string]func(*flood) {
	return map[string]func(*flood){
		"partitions": func(f *flood) {
			f.untilRefused(memoryRefusal, func(round int) error {
				return concurrently(16, func(i int) error {
					return f.request("PUT", fmt.Sprintf("/admin/v2/persistent/%s/%s%d-%d/partitions", floodNamespace,
						strings.Repeat("n", 800), round, i), "32")
				})
			})
		},
		"namespaces and policies": func(f *flood) {
			f.untilRefused(memoryRefusal, func(round int) error {
				path := numbered("/admin/v2/namespaces/public/n", round)
				if err := f.request("PUT", path, ""); err != nil {
					return err
				}

				return f.request("POST", path+"/permissions/subscription/s", "["+roleList(1500)+"]")
			})
		},
		"full/tenants": func(f *flood) {
			f.untilRefused(memoryRefusal, func(round int) error {
				return f.request("PUT", numbered("/admin/v2/tenants/t", round),
					`{"allowedClusters":["standalone"],"adminRoles":[`+roleList(20_000)+`]}`)
			})
		},
		"topic properties": func(f *flood) {
			c := f.client()
			f.untilRefused(memoryRefusal, func(round int) error {
				if _, err := c.call(c.producerCommand(numbered(floodTopic, round))); err != nil {
					return err
				}

				return f.request("PUT", fmt.Sprintf("/admin/v2/persistent/%s/t%d/properties", floodNamespace, round),
					jsonObject(2500))
			})
		},
		"full/large request bodies": func(f *flood) {
			body := jsonObject(90_000)
			_ = concurrently(32, func(int) error {
				return f.request("PUT", "/admin/v2/persistent/"+floodNamespace+"/t/properties", body)
			})
		},
	}
}

func roleList(n int) string {
	roles := make([]string, n)
	for i := range roles {
		roles[i] = fmt.Sprintf(`"%d"`, i)
	}

	return strings.Join(roles, ",")
}

// Every second message is delayed by an hour. The others are all delivered and acknowledged.
func TestBuiltMemoryOfDelayedMessages(t *testing.T) {
	const immediate, window = 15_000, 1000
	f := startFlood(t)
	c := f.client()
	delayed := false
	c.fill("t", 2*immediate, []byte("x"), func(m *pb.MessageMetadata) {
		if delayed = !delayed; delayed {
			m.DeliverAtTime = proto.Int64(time.Now().Add(time.Hour).UnixMilli())
		}
	})
	consumer := c.subscribeCommand("t", "s", pb.CommandSubscribe_Shared)
	c.must(consumer)

	for range immediate / window {
		c.must(c.ackCommand(consumer.ConsumerId, c.receive(consumer.ConsumerId, window)...))
	}

	f.checkMemory("after delivery")
}

// The default limits.memory is enough for 1,000 devices, each with its own connection, topic
// and producer, while 1,500 more topics are created.
func TestBuiltMemoryOfOrdinaryUse(t *testing.T) {
	f := startFlood(t)
	var c *pipelineClient
	for i := range 1000 {
		c = f.client()
		producer := c.producerCommand(numbered("device-", i))
		c.must(producer)
		c.queueSend(producer.ProducerId, []byte("21.5"), nil)
		if _, err := c.responses(1); err != nil {
			t.Fatal(err)
		}
	}

	before := f.MemoryMiB()

	for round := range 1500/64 + 1 {
		err := transientProducers(c, func(i int) *pb.CommandProducer {
			return c.producerCommand(numbered("sensor-", round*64+i))
		})
		harness.Must(t, err)
	}

	t.Logf("%.1f MiB with 1,000 devices, peak %.1f MiB", before, f.peakMiB())
	f.checkMemory("in ordinary use")
}
