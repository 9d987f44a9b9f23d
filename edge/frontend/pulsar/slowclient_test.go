package pulsar

import (
	"fmt"
	"io"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"wayside/edge/broker"
	"wayside/edge/memory"
	"wayside/wire"
	"wayside/wire/pulsarpb"
)

// withSlowConsumer runs test in a bubble with n entries of the given size in topic "slow". The slow
// client is consumer 1 of a Shared subscription; it has enough permits but does not read.
func withSlowConsumer(
	t *testing.T, n, size int, test func(t *testing.T, f *fixture, slow *client, dial func() *client),
) {
	inBubble(t, func(t *testing.T, f *fixture, dial func() *client) {
		connect := fillTopic(t, dial, "slow", n, size)
		slow := connect().withConsumer("slow", "s", shared, 1)
		slow.send(flowCmd(1, 10_000))
		synctest.Wait()
		test(t, f, slow, connect)
	})
}

// fillTopic publishes n entries of the given size, and returns a function that connects a client.
func fillTopic(t *testing.T, dial func() *client, topic string, n, size int) (connect func() *client) {
	connect = func() *client {
		c := dial()
		if _, err := c.Connect(); err != nil {
			t.Fatal(err)
		}

		return c
	}
	p := connect().withProducer(topic)

	for i := range n {
		p.publish(1, uint64(i), string(make([]byte, size)))
		p.expect("SEND_RECEIPT *")
	}

	p.Close()

	return connect
}

func TestStalledClientReleasesMemoryAndResumes(t *testing.T) {
	const n, size = 100, 16 << 10
	withSlowConsumer(t, n, size, func(t *testing.T, f *fixture, slow *client, _ func() *client) {
		limit := f.server.deliveryBytes
		if held := f.readMemory(); held < limit/2 || held > limit+256<<10 {
			t.Errorf("%d bytes are queued for the client, want about %d", held, limit)
		}

		time.Sleep(3 * time.Second)
		synctest.Wait()
		if held := f.readMemory(); held > size+1<<10 {
			t.Errorf("%d bytes are held for a stalled client", held)
		}

		slow.expectEntries(1, 0, n-1)
		synctest.Wait()
		if held := f.readMemory(); held != 0 {
			t.Errorf("%d bytes are still held", held)
		}
	})
}

func TestStalledClientsEntriesGoToOtherConsumers(t *testing.T) {
	const n, size = 100, 1 << 10
	withSlowConsumer(t, n, size, func(t *testing.T, f *fixture, slow *client, dial func() *client) {
		time.Sleep(3 * time.Second)
		other := dial().withConsumer("slow", "s", shared, 1)
		other.send(flowCmd(1, 10_000))
		other.expectEntries(1, 1, n-1) // all but the frame being written
		slow.expectEntries(1, 0, 0)
		slow.send(closeConsumerCmd(1, 7))
		slow.expect("SUCCESS {request_id:7}")
		other.expectEntries(1, 0, 0)
	})
}

func TestClientThatNeverReadsIsClosed(t *testing.T) {
	withSlowConsumer(t, 100, 16<<10, func(t *testing.T, f *fixture, slow *client, dial func() *client) {
		time.Sleep(29 * time.Second)
		synctest.Wait()
		if f.server.Sessions() != 1 {
			t.Fatal("closed too early")
		}

		time.Sleep(5 * time.Second)
		synctest.Wait()
		if f.server.Sessions() != 0 || f.readMemory() != 0 {
			t.Fatalf("%d sessions left, %d bytes held", f.server.Sessions(), f.readMemory())
		}

		other := dial().withConsumer("slow", "s", shared, 1)
		other.send(flowCmd(1, 10_000))
		other.expectEntries(1, 0, 99)
		if lines := f.log.matching("is not reading"); len(lines) != 1 {
			t.Errorf("want one log line, got %q", lines)
		}
	})
}

func TestNoMessageFollowsSeekDuringStall(t *testing.T) {
	withSlowConsumer(t, 50, 16<<10, func(t *testing.T, f *fixture, slow *client, dial func() *client) {
		other := dial().withConsumer("slow", "s", shared, 2)
		done := make(chan struct{})
		go func() {
			defer close(done)

			m := seekTo(2, 3, 1, 20)
			other.send(m)
			other.expect("CLOSE_CONSUMER {consumer_id:2 *", "SUCCESS {request_id:3}")
		}()
		<-done
		taken := 0 // frames of the current write arrive first
		for got := slow.receive(); got.GetCloseConsumer() == nil; got = slow.receive() {
			if taken++; got.GetMessage() == nil || taken > batchBytes/(16<<10) {
				t.Fatalf("unexpected frame\n%s", slow.transcript())
			}
		}

		slow.sync()
		if held := f.readMemory(); held != 0 {
			t.Errorf("%d bytes are still held", held)
		}
	})
}

func TestSlowClientDoesNotDelayOthers(t *testing.T) {
	withSlowConsumer(t, 100, 16<<10, func(t *testing.T, f *fixture, slow *client, dial func() *client) {
		d := dial().withConsumer("slow", "d", shared, 1)
		d.send(flowCmd(1, 10_000))
		d.expectEntries(1, 0, 99)
		d.withProducer("slow")
		d.publish(1, 100, "m")
		d.expectAnyOrder("SEND_RECEIPT *", "MESSAGE {consumer_id:1 message_id {ledgerId:* entryId:100 *")
	})
}

// This test uses TCP, where one write carries several entries.
func TestDeliveryIsBoundedAndComplete(t *testing.T) {
	const limit = 1500
	for _, size := range []int{10, maxCopiedEntry - 100, 2 * maxCopiedEntry, 100 << 10} {
		t.Run(fmt.Sprint(size), func(t *testing.T) {
			n := min(limit, 2<<20/(size+1))
			f := serve(t, func(o *Options, _ *broker.Options) { o.DeliveryBytes = 64 << 10 })
			c := f.connect().withProducer("bounded")
			go func() {
				for i := range n {
					c.publish(1, uint64(i), string(make([]byte, size)))
				}
			}()

			for range n {
				c.expect("SEND_RECEIPT *")
			}

			c.withConsumer("bounded", "s", exclusive, 1)
			c.send(flowCmd(1, uint32(n)))

			for i := range n {
				m, err := wire.ParseMessage(c.receive().Entry)
				if err != nil || m.SequenceID != int64(i) {
					t.Fatalf("message %d: got %d, %v\n%s", i, m.SequenceID, err, c.transcript())
				}
			}

			if free := f.onlySession().out.free.Load(); free > 64<<10 {
				t.Errorf("%d bytes free of %d", free, 64<<10)
			}
		})
	}
}

// maxContentionDelay is the longest that slow clients may delay others.
const maxContentionDelay = 5 * time.Second

// A slowly arriving frame may hold memory only until others need it.
func TestSlowSendersAreClosedUnderContention(t *testing.T) {
	const size = 1 << 20
	inBubble(t, func(t *testing.T, f *fixture, dial func() *client) {
		connect := func(topic string) *client {
			c := dial()
			if _, err := c.Connect(); err != nil {
				t.Fatal(err)
			}

			return c.withProducer(topic)
		}
		frame, err := wire.AppendPayloadCommand(nil, wire.Wrap(&pulsarpb.CommandSend{
			ProducerId: num(1),
			SequenceId: num(0),
		}), entryOf(t, 0, 0, make([]byte, size)))
		if err != nil {
			t.Fatal(err)
		}

		other := connect("other")
		trickle := func(i int) *client {
			c := connect(fmt.Sprint("slow", i))
			initial := 100 + i%2*size/2 // a fast start does not excuse later slowness
			go func() {
				if c.SendFrame(frame[:initial]) != nil {
					return
				}

				for k := initial; ; k++ {
					time.Sleep(time.Second)
					if _, err := c.Conn().Write(frame[k : k+1]); err != nil {
						return
					}
				}
			}()

			return c
		}
		var slow []*client

		for i := range 4 {
			slow = append(slow, trickle(i))
		}

		time.Sleep(2 * maxContentionDelay)
		synctest.Wait()
		if n := f.server.Sessions(); n != 5 {
			t.Fatalf("%d sessions are left, but none should be closed without contention", n)
		}

		for i := range 10 { // they exhaust the memory
			slow = append(slow, trickle(5+2*i))
		}

		synctest.Wait()
		start := time.Now()
		other.publish(1, 0, "m")
		other.expect("SEND_RECEIPT *")
		if elapsed := time.Since(start); elapsed > maxContentionDelay {
			t.Errorf("others waited for %v", elapsed)
		}

		time.Sleep(maxContentionDelay)

		for _, c := range slow {
			c.Close()
		}

		time.Sleep(2 * time.Second) // let the senders exit
		synctest.Wait()
		if used, _ := f.broker.Memory().Usage(memory.PoolPublish); used != 0 {
			t.Errorf("%d bytes are held", used)
		}

		if lines := f.log.matching("of message buffers"); len(lines) == 0 {
			t.Error("nothing was logged")
		}
	})
}

// A client that reads a large entry slowly also holds memory.
func TestSlowReadersAreClosedUnderContention(t *testing.T) {
	const size = 1 << 20
	for _, bytesPerSecond := range []int{0, 1} {
		withSlowConsumer(t, 1, size, func(t *testing.T, f *fixture, first *client, dial func() *client) {
			consume := func(topic string, i int) *client {
				c := dial().withConsumer(topic, fmt.Sprint("slow", i), exclusive, 1)
				c.send(flowCmd(1, 10))
				return c
			}
			all := []*client{first}
			for i := range 3 {
				all = append(all, consume("slow", i))
			}

			for i, c := range all {
				go func() {
					// A fast start does not excuse later slowness.
					if initial := i % 2 * size / 2; initial > 0 {
						if _, err := io.ReadFull(c.Conn(), make([]byte, initial)); err != nil {
							return
						}
					}

					for b := make([]byte, bytesPerSecond); bytesPerSecond > 0; time.Sleep(time.Second) {
						if _, err := c.Conn().Read(b); err != nil {
							return
						}
					}
				}()
			}

			time.Sleep(2 * maxContentionDelay)
			synctest.Wait()
			if n := f.server.Sessions(); n != len(all) {
				t.Fatalf("%d sessions are left, but none should be closed without contention", n)
			}

			all = append(all, consume("slow", 3), consume("slow", 4), consume("slow", 5)) // they exhaust the memory
			synctest.Wait()
			p := dial().withProducer("other")
			other := dial().withConsumer("other", "s", exclusive, 1)
			other.send(flowCmd(1, 10))
			start := time.Now()
			p.publish(1, 0, "m")
			other.expectEntries(1, 0, 0)
			if elapsed := time.Since(start); elapsed > maxContentionDelay {
				t.Errorf("others waited for %v", elapsed)
			}

			time.Sleep(maxContentionDelay)
			if lines := f.log.matching("of message buffers"); len(lines) == 0 {
				t.Error("no slow reader was disconnected")
			}

			for _, c := range append(all, p, other) {
				c.Close()
			}

			time.Sleep(2 * time.Second) // let the readers exit
			synctest.Wait()
			if held := f.readMemory(); held != 0 {
				t.Errorf("%d bytes are held", held)
			}
		})
	}
}

// Many subscriptions catch up at once on more data than fits in memory.
func TestStalledConsumersShareReadMemory(t *testing.T) {
	const n, size, subs = 40, 50 << 10, 60
	inBubble(t, func(t *testing.T, f *fixture, dial func() *client) {
		connect := fillTopic(t, dial, "catchup", n, size)
		slow := make([]*client, subs)
		for i := range slow {
			slow[i] = connect().withConsumer("catchup", fmt.Sprint("s", i), exclusive, 1)
			slow[i].send(flowCmd(1, 1000))
			synctest.Wait()
		}

		_, limit := f.broker.Memory().Usage(memory.PoolRead)
		if wanted := int64(subs * n * size); wanted < 4*limit {
			t.Fatalf("%d bytes are too few to test a pool of %d", wanted, limit)
		}

		// Each read may exceed its lease by one entry.
		most := limit + int64(f.broker.Options().ConcurrentReads*(size+1<<10))
		for range 5 {
			if held := f.readMemory(); held > most {
				t.Errorf("%d bytes are held in a pool of %d", held, limit)
			}

			time.Sleep(time.Second)
			synctest.Wait()
		}

		var reading sync.WaitGroup
		for i, c := range slow {
			reading.Go(func() {
				for next := uint64(0); next < n; {
					got, err := c.Next()
					switch {
					case err != nil: // disconnected as too slow; reconnect as clients do
						c = connect().withConsumer("catchup", fmt.Sprint("s", i), exclusive, 1)
						next = 0
						c.send(flowCmd(1, 1000))
					case got.GetType() == pulsarpb.BaseCommand_PING:
						c.send(&pulsarpb.CommandPong{})
					case got.GetMessage().GetMessageId().GetEntryId() != next:
						t.Errorf("subscription %d: got %v, want entry %d", i, got.GetMessage(), next)
						return
					default:
						next++
					}
				}
			})
		}

		reading.Wait()
		synctest.Wait()
		if held := f.readMemory(); held != 0 {
			t.Errorf("%d bytes are still held", held)
		}
	})
}

func TestClientsConnectWhileStoreIsBlocked(t *testing.T) {
	const clients, each = 100, 10
	f := serve(t)
	var all []*client
	for range clients {
		all = append(all, f.connect().withProducer("busy"))
	}

	f.store.Hold()

	for _, c := range all {
		for i := range uint64(each) {
			c.publish(1, i, "m")
		}
	}

	for range 10 {
		begin := time.Now()
		f.connect().sync()
		if st := f.broker.Stats(); st.Producers != clients {
			t.Errorf("%d producers", st.Producers)
		}

		if elapsed := time.Since(begin); elapsed > 2*time.Second {
			t.Errorf("a new connection took %s", elapsed)
		}
	}

	f.store.Release()

	for _, c := range all {
		for range each {
			c.expect("SEND_RECEIPT *")
		}
	}
}
