package pulsar

import (
	"fmt"
	"os"
	"strings"
	"testing"
	"testing/synctest"

	"google.golang.org/protobuf/proto"

	"wayside/edge/broker"
	"wayside/edge/memory"
	"wayside/wire"
	"wayside/wire/pulsarpb"
)

// floodUnread repeats a request on connections that never read, until the broker pauses them. It
// returns the bytes of queued responses.
func floodUnread(t *testing.T, f *fixture, dial func() *client, m proto.Message) (waiting int64) {
	frame, err := wire.AppendCommand(nil, wire.Wrap(m))
	if err != nil {
		t.Fatal(err)
	}

	var clients []*client
	for range 3 {
		c := dial()
		clients = append(clients, c)
		if _, err := c.Connect(); err != nil {
			t.Fatal(err)
		}

		go func() {
			for range 500 {
				if c.SendFrame(frame) != nil {
					return
				}
			}
		}()
	}

	synctest.Wait()

	for s := range f.sessions.Range {
		waiting += s.(*session).slots.queuedBytes.Load()
	}

	for _, c := range clients {
		c.Close()
	}

	return waiting
}

func TestUnreadResponsesAreBoundedInBytes(t *testing.T) {
	const schema = 100 << 10
	for name, test := range map[string]struct {
		m    proto.Message
		most int64
	}{
		"texts": {
			&pulsarpb.CommandGetTopicsOfNamespace{
				RequestId: num(1),
				Namespace: proto.String(strings.Repeat("\n", 50_000)),
			},
			3 * (maxReplyBytes + 2<<10),
		},
		"schemas": {
			&pulsarpb.CommandGetSchema{RequestId: num(1), Topic: proto.String("hoard")},
			3 * 2 * (schema + 1<<10),
		},
		"topics": {
			&pulsarpb.CommandGetTopicsOfNamespace{RequestId: num(1), Namespace: proto.String("public/default")},
			3 * 2 * (maxReplyBytes + 50*2048),
		},
	} {
		t.Run(name, func(t *testing.T) {
			inBubble(t, func(t *testing.T, f *fixture, dial func() *client) {
				c := dial()
				if _, err := c.Connect(); err != nil {
					t.Fatal(err)
				}

				c.withProducer("hoard")
				c.send(&pulsarpb.CommandGetOrCreateSchema{
					RequestId: num(2), Topic: proto.String("hoard"),
					Schema: &pulsarpb.Schema{
						Name:       proto.String("s"),
						SchemaData: make([]byte, schema),
						Type:       pulsarpb.Schema_String.Enum(),
					},
				})
				c.expect("GET_OR_CREATE_SCHEMA_RESPONSE *")

				for i := range 50 {
					c.send(producerCmd(fmt.Sprintf("%02d%s", i, strings.Repeat("x", 1990)), uint64(10+i), 3))
					c.expect("PRODUCER_SUCCESS *")
				}

				if waiting := floodUnread(t, f, dial, test.m); waiting > test.most || waiting < maxReplyBytes {
					t.Errorf("%d bytes of responses are queued, want at most %d", waiting, test.most)
				}

				synctest.Wait()
				if held := f.readMemory(); held != 0 {
					t.Errorf("%d bytes are still held", held)
				}
			})
		})
	}
}

func TestOversizedTopicListIsRefused(t *testing.T) {
	f := serve(t, func(o *Options, _ *broker.Options) { o.MaxMessageSize = 64 << 10 })
	c := f.connect()

	for i := range 33 {
		c.send(producerCmd(fmt.Sprintf("%02d%s", i, strings.Repeat("x", 1990)), uint64(i), 3))
		c.expect("PRODUCER_SUCCESS *")
	}

	c.send(&pulsarpb.CommandGetTopicsOfNamespace{RequestId: num(1), Namespace: proto.String("public/default")})
	c.expect(`ERROR {request_id:1 error:NotAllowedError message:"the names of 33 topics exceed 65536 bytes"}`)
	c.send(&pulsarpb.CommandGetTopicsOfNamespace{
		RequestId:     num(2),
		Namespace:     proto.String("public/default"),
		TopicsPattern: proto.String("public/default/00.*"),
	})
	c.expect("GET_TOPICS_OF_NAMESPACE_RESPONSE {request_id:2 *")
}

// A client cannot defeat the log's rate limit by varying the command type.
func TestUnknownCommandsAreLoggedOnce(t *testing.T) {
	f := serve(t)
	for _, number := range []byte{71, 72, 73, 90, 100} {
		c := f.connect()
		if err := c.SendFrame([]byte{0, 0, 0, 8, 0, 0, 0, 4, 8, number, 8, number}); err != nil {
			t.Fatal(err)
		}

		c.expectClosed()
	}

	eventually(t, "all sessions have ended", func() bool { return f.server.Sessions() == 0 })
	if lines := f.log.matching("is not a known command"); len(lines) != 1 {
		t.Errorf("want one line, got %q", lines)
	}
}

// Producers and consumers are refused with a reason at the memory limit. Closing them frees memory
// immediately, also for other connections.
func TestClientObjectsAreChargedToTheMemoryLimit(t *testing.T) {
	f := serve(t, func(_ *Options, o *broker.Options) { o.Memory = memory.NewLimiter(640 << 10 * 16 / 9) })
	objects := f.broker.Memory().Objects()
	long := strings.Repeat("v", maxProducerMetadata-1)
	producer := func(id uint64) *pulsarpb.CommandProducer {
		m := producerCmd("t", id, id)
		m.Metadata = []*pulsarpb.KeyValue{{Key: proto.String("k"), Value: &long}}
		return m
	}
	c := f.connect()
	d := f.connect()

	for i := range uint64(4) { // 64 KiB each, in 640 KiB of which a sixteenth is reserved
		c.send(producer(i))
		c.expect("PRODUCER_SUCCESS *")
		d.send(producer(10 + i))
		d.expect("PRODUCER_SUCCESS *")
	}

	d.send(producer(1))
	d.expect(`ERROR {request_id:1 error:NotAllowedError message:"Not enough memory for a producer: *`)
	m := subscribeCmd("t", "s", keyShared, 2, 2)
	m.KeySharedMeta = &pulsarpb.KeySharedMeta{KeySharedMode: pulsarpb.KeySharedMode_STICKY.Enum()}
	for i := range int32(2_000) {
		m.KeySharedMeta.HashRanges = append(m.KeySharedMeta.HashRanges,
			&pulsarpb.IntRange{Start: proto.Int32(2 * i), End: proto.Int32(2 * i)})
	}

	d.send(m)
	d.expect(`ERROR {request_id:2 error:NotAllowedError message:"Not enough memory for a consumer: *`)
	c.send(closeProducerCmd(0, 0))
	c.expect("SUCCESS *")
	d.send(producer(3))
	d.expect("PRODUCER_SUCCESS *")
	f.stop()
	used, _ := objects.Usage()
	if metadata, _ := f.broker.Memory().Metadata().Usage(); used != metadata {
		t.Errorf("%d bytes are still charged after the stop", used-metadata)
	}
}

func TestCommandWithTooManyElementsClosesTheConnection(t *testing.T) {
	c := serve(t).connect()
	m := producerCmd("t", 1, 1)

	for range maxCommandElements {
		m.Metadata = append(m.Metadata, &pulsarpb.KeyValue{Key: new(string), Value: new(string)})
	}

	c.send(m)
	c.expectClosed()
}

func TestLargeConnectCommandsShareMemory(t *testing.T) {
	inBubble(t, func(t *testing.T, f *fixture, dial func() *client) {
		connect, err := wire.AppendCommand(nil, wire.Wrap(&pulsarpb.CommandConnect{
			ClientVersion: proto.String("x"),
			AuthData:      make([]byte, maxPreAuthFrame-100),
		}))
		if err != nil {
			t.Fatal(err)
		}

		for range 60 {
			go dial().SendFrame(connect[:len(connect)-1]) // it may be closed already
		}

		eventually(t, "the excess connections are closed", func() bool {
			return len(f.log.matching("too many pending connections")) == 1 &&
				f.broker.Memory().Objects().Used() < f.broker.Memory().Limit()/7
		})
		if _, err := dial().Connect(); err != nil {
			t.Errorf("a small CONNECT is refused: %v", err)
		}
	})
}

// A buffer has the requested length and at most 25% spare capacity. WAYSIDE_RUN=full tries every size.
func TestEntryPoolSizeClasses(t *testing.T) {
	step := 1021
	if os.Getenv("WAYSIDE_RUN") == "full" {
		step = 1
	}

	var e entryPool
	for size := range 300 << 10 {
		if size > 1<<maxClassShift+1 && size%step != 0 {
			continue // these sizes are allocated exactly, which is slow
		}

		b := e.get(size)
		if len(b.data) != size || (size > 1<<minClassShift && cap(b.data) > size+size/4) {
			t.Fatalf("get(%d) has len %d, cap %d", size, len(b.data), cap(b.data))
		}

		e.put(b)
	}
}

// A connection that has filled the memory with producers is closed when other clients need it.
func TestLargestConnectionIsClosedForNewClients(t *testing.T) {
	f := serve(t, func(_ *Options, o *broker.Options) { o.Memory = memory.NewLimiter(4 << 20) })
	greedy := f.connect()
	long := strings.Repeat("v", 30_000)

	for id := uint64(0); ; id++ {
		m := producerCmd("greedy", id, id)
		m.Metadata = []*pulsarpb.KeyValue{{Key: proto.String("k"), Value: &long}}
		if greedy.roundTrip(m).GetType() == pulsarpb.BaseCommand_ERROR {
			break
		}
	}

	for i := range 30 {
		f.connect().withProducer(fmt.Sprint("t", i))
	}

	greedy.expectClosed()
	f.stop()
	if lines := f.log.matching("closed to free memory for other clients"); len(lines) != 1 {
		t.Errorf("want one line, got %q", lines)
	}
}
