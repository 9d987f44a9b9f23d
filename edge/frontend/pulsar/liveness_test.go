package pulsar

import (
	"fmt"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/protobuf/proto"

	"wayside/edge/broker"
	"wayside/edge/memory"
	"wayside/wire"
	"wayside/wire/pulsarpb"
)

func livenessTimeout(d time.Duration) option {
	return func(o *Options, _ *broker.Options) { o.LivenessTimeout = d }
}

func TestResponsiveConsumerKeepsExclusiveAccess(t *testing.T) {
	t.Parallel()
	f := serve(t)
	c := f.connect().withConsumer("seat", "s", exclusive, 4)
	d := f.connect()
	answered := make(chan struct{})
	go func() { // answers the PING
		defer close(answered)

		if err := c.ExpectQuiet(300 * time.Millisecond); err != nil {
			t.Error(err)
		}
	}()
	d.send(subscribeCmd("seat", "s", exclusive, 4, 15))
	d.expect(`ERROR {request_id:15 error:ConsumerBusy message:"Exclusive consumer is already connected"}`)
	d.send(subscribeCmd("seat", "s", shared, 5, 16))
	d.expect(`ERROR {request_id:16 error:ConsumerBusy message:"Subscription is of different type*`)
	<-answered
	c.sync()
}

func TestUnresponsiveHolderIsEvicted(t *testing.T) {
	f := serve(t, livenessTimeout(50*time.Millisecond))
	c := f.connect().withConsumer("seat", "s", exclusive, 4)
	m := producerCmd("seat", 1, 1)
	m.ProducerName = proto.String("same")
	c.send(m)
	c.expect("PRODUCER_SUCCESS *")
	d := f.connect()
	// Two competing requests share one probe.
	d.send(subscribeCmd("seat", "s", exclusive, 7, 18), m)
	d.expectAnyOrder("SUCCESS {request_id:18}", `PRODUCER_SUCCESS {request_id:1 producer_name:"same" *`)
	pings := 0
	for {
		got, err := c.Next()
		if err != nil {
			break
		}

		if got.GetType() == pulsarpb.BaseCommand_PING {
			pings++
		}
	}

	if pings != 1 {
		t.Errorf("the unresponsive holder got %d PINGs, want 1", pings)
	}
}

func TestNameOfResponsiveProducerIsBusy(t *testing.T) {
	f := serve(t)
	c := f.connect()
	m := producerCmd("seat", 1, 19)
	m.ProducerName = proto.String("same")
	c.send(m)
	c.expect("PRODUCER_SUCCESS *")
	// The name is also in use on the same connection.
	m.ProducerId = num(2)
	m.RequestId = num(21)
	m.Epoch = num(1)
	c.send(m)
	c.expect(
		`ERROR {request_id:21 error:ProducerBusy message:"Producer with name 'same' is already connected to topic 'persistent://public/default/seat'"}`)
}

func TestDisconnectFreesNamesImmediately(t *testing.T) {
	f := serve(t)
	for round := range 10 {
		c := f.connect()
		m := producerCmd("cut", 1, 1)
		m.ProducerName = proto.String("named")
		c.send(m)
		c.expect("PRODUCER_SUCCESS *")
		c.withConsumer("cut", "ex", exclusive, 2)
		if round%2 == 0 {
			c.Close()
		} else {
			c.Reset()
		}
	}
}

func TestPausedClientCountsAsAlive(t *testing.T) {
	f := serve(t, livenessTimeout(50*time.Millisecond), func(o *Options, _ *broker.Options) { o.Replies = 2 })
	c := f.connect()
	c.IgnorePings = true
	m := producerCmd("held", 1, 1)
	m.ProducerName = proto.String("same")
	c.send(m)
	c.expect("PRODUCER_SUCCESS *")
	holder := f.onlySession()
	f.store.Hold()

	for i := range 5 {
		c.publish(1, uint64(i), "m")
	}

	eventually(t, "reading is paused", func() bool { return holder.reader.paused.Load() })
	d := f.connect()
	d.send(m)
	d.expect("ERROR {request_id:1 error:ProducerBusy *")
	f.store.Release()

	for i := range 5 {
		c.expect(fmt.Sprintf("SEND_RECEIPT {producer_id:1 sequence_id:%d *", i))
	}
}

func TestOneClientLeavesPublishMemoryForOthers(t *testing.T) {
	const n = 100
	f := serve(t)
	c := f.connect().withProducer("flood")
	f.store.Hold()
	var sending sync.WaitGroup
	defer sending.Wait()

	sending.Go(func() {
		for i := range uint64(n) {
			c.publish(1, i, string(make([]byte, 100_000)))
		}
	})
	eventually(t, "reading is paused", func() bool { return f.onlySession().reader.paused.Load() })
	if used, limit := f.broker.Memory().Usage(memory.PoolPublish); used > limit/2 {
		t.Errorf("one client holds %d of %d bytes", used, limit)
	}

	f.store.Release()

	for i := range n {
		c.expect(fmt.Sprintf("SEND_RECEIPT {producer_id:1 sequence_id:%d *", i))
	}
}

func TestKeepAlive(t *testing.T) {
	inBubble(t, func(t *testing.T, f *fixture, dial func() *client) {
		start := time.Now()
		since := func() time.Duration { return time.Since(start) }
		silent := dial()
		unresponsive := dial()
		responsive := dial()

		for _, c := range []*client{unresponsive, responsive} {
			if _, err := c.Connect(); err != nil {
				t.Fatal(err)
			}
		}

		var wg sync.WaitGroup
		wg.Go(func() {
			silent.expectClosed()
			if since() != 10*time.Second {
				t.Errorf("the client without CONNECT was closed after %v, want 10s", since())
			}
		})
		wg.Go(func() {
			for i := 1; i <= 3; i++ {
				got, err := responsive.Next()
				if err != nil || got.GetType() != pulsarpb.BaseCommand_PING ||
					since() != time.Duration(i)*30*time.Second {
					t.Errorf("after %v: %v, %v; want PING", since(), got, err)
					return
				}

				responsive.send(&pulsarpb.CommandPong{})
			}
		})
		got, err := unresponsive.Next()
		if err != nil || got.GetType() != pulsarpb.BaseCommand_PING || since() != 30*time.Second {
			t.Errorf("after %v: %v, %v; want PING", since(), got, err)
		}

		unresponsive.expectClosed()
		if since() != 60*time.Second {
			t.Errorf("the client without PONG was closed after %v, want 60s", since())
		}

		wg.Wait()
	})
}

func TestAnyFrameSatisfiesKeepalive(t *testing.T) {
	inBubble(t, func(t *testing.T, f *fixture, dial func() *client) {
		c := dial()
		if _, err := c.Connect(); err != nil {
			t.Fatal(err)
		}

		for range 4 {
			got, err := c.Next()
			if err != nil || got.GetType() != pulsarpb.BaseCommand_PING {
				t.Fatalf("%v, %v", got, err)
			}

			c.send(flowCmd(9, 1))
		}
	})
}

func TestPausedClientIsNotTimedOut(t *testing.T) {
	inBubble(t, func(t *testing.T, f *fixture, dial func() *client) {
		c := dial()
		if _, err := c.Connect(); err != nil {
			t.Fatal(err)
		}

		c.withProducer("held")
		f.store.Hold()
		f.onlySession().slots.limit = 1
		c.publish(1, 0, "taken")
		written := make(chan struct{})
		go func() { // blocks, because the second SEND is not read
			defer close(written)

			c.publish(1, 1, "waits")
		}()

		for range 4 {
			got, err := c.Next()
			if err != nil || got.GetType() != pulsarpb.BaseCommand_PING {
				t.Fatalf("%v, %v", got, err)
			}
		}

		f.store.Release()
		c.expect("SEND_RECEIPT {producer_id:1 sequence_id:0 *", "SEND_RECEIPT {producer_id:1 sequence_id:1 *")
		<-written
	})
}

// Within a frame, a client may be slow but may not pause too long or fall below minRate.
func TestPausesWithinAFrame(t *testing.T) {
	const size = 1 << 20 // allowed FrameTimeout (10 s) plus 16 s
	inBubble(t, func(t *testing.T, f *fixture, dial func() *client) {
		for _, test := range []struct {
			name  string
			pause time.Duration
			parts int
			lives bool
		}{
			{"steady", 4 * time.Second, 5, true},
			{"silent", 11 * time.Second, 2, false},
			{"trickling", 4 * time.Second, 40, false},
		} {
			c := dial()
			if _, err := c.Connect(); err != nil {
				t.Fatal(err)
			}

			c.withProducer(test.name)
			frame, err := wire.AppendPayloadCommand(nil, wire.Wrap(&pulsarpb.CommandSend{
				ProducerId: num(1),
				SequenceId: num(0),
			}), entryOf(t, 0, 0, make([]byte, size)))
			if err != nil {
				t.Fatal(err)
			}

			answer := make(chan pulsarpb.BaseCommand_Type, 1) // 0 if the connection was closed
			go func() {
				for {
					got, err := c.Next()
					switch {
					case err != nil:
						answer <- 0
						return
					case got.GetType() != pulsarpb.BaseCommand_PING:
						answer <- got.GetType()
						return
					}
				}
			}()

			for i := range test.parts {
				from := i * len(frame) / test.parts
				to := (i + 1) * len(frame) / test.parts
				if _, err = c.Conn().Write(frame[from:to]); err != nil {
					break
				}

				time.Sleep(test.pause)
			}

			if got := <-answer; (got == pulsarpb.BaseCommand_SEND_RECEIPT) != test.lives {
				t.Errorf("%s: got response %s", test.name, got)
			}

			c.Close()
			synctest.Wait()
			if used, _ := f.broker.Memory().Usage(memory.PoolPublish); used != 0 {
				t.Errorf("%s: %d bytes are held", test.name, used)
			}
		}
	})
}
