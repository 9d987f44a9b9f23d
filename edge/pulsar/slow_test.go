package pulsar

import (
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"wayside/edge/broker"
	"wayside/edge/memory"
	"wayside/wire"
)

// withSlowConsumer runs test in a bubble with n entries of the given size in topic "slow". The slow
// client is consumer 1 of a Shared subscription; it has enough permits but does not read.
func slowly(t *testing.T, n, size int, test func(t *testing.T, r *rig, slow *client, dial func() *client)) {
	inBubble(t, func(t *testing.T, r *rig, dial func() *client) {
		login := filled(t, dial, "slow", n, size)
		slow := login().consuming("slow", "s", shared, 1)
		slow.say(flowCmd(1, 10_000))
		synctest.Wait()
		test(t, r, slow, login)
	})
}

// fillTopic publishes n entries of the given size, and returns a function that connects a client.
func filled(t *testing.T, dial func() *client, topic string, n, size int) (login func() *client) {
	login = func() *client {
		c := dial()
		if _, err := c.Connect(); err != nil {
			t.Fatal(err)
		}
		return c
	}
	p := login().producing(topic)
	for i := range n {
		p.publish(1, uint64(i), string(make([]byte, size)))
		p.hear("SEND_RECEIPT *")
	}
	p.Close()
	return login
}

// readMemory returns the bytes in use in the read memory pool.
func (r *rig) reads() int64 {
	used, _ := r.broker.Memory().Usage(memory.PoolRead)
	return used
}

func TestStandstillHoldsLittleAndGoesOn(t *testing.T) {
	const n, size = 100, 16 << 10
	slowly(t, n, size, func(t *testing.T, r *rig, slow *client, _ func() *client) {
		limit := r.server.deliveryBytes
		if held := r.reads(); held < limit/2 || held > limit+256<<10 {
			t.Errorf("%d bytes are queued for the client, want about %d", held, limit)
		}
		time.Sleep(3 * time.Second)
		synctest.Wait()
		if held := r.reads(); held > size+1<<10 {
			t.Errorf("%d bytes are held for a stalled client", held)
		}
		slow.hearEntries(1, 0, n-1)
		synctest.Wait()
		if held := r.reads(); held != 0 {
			t.Errorf("%d bytes are still held", held)
		}
	})
}

func TestWhatASlowClientDoesNotTakeGoesToOthers(t *testing.T) {
	const n, size = 100, 1 << 10
	slowly(t, n, size, func(t *testing.T, r *rig, slow *client, dial func() *client) {
		time.Sleep(3 * time.Second)
		other := dial().consuming("slow", "s", shared, 1)
		other.say(flowCmd(1, 10_000))
		other.hearEntries(1, 1, n-1) // all but the frame being written
		slow.hearEntries(1, 0, 0)
		slow.say(closeConsumerCmd(1, 7))
		slow.hear("SUCCESS {request_id:7}")
		other.hearEntries(1, 0, 0)
	})
}

func TestClientThatNeverReadsIsClosed(t *testing.T) {
	slowly(t, 100, 16<<10, func(t *testing.T, r *rig, slow *client, dial func() *client) {
		time.Sleep(29 * time.Second)
		synctest.Wait()
		if r.server.Sessions() != 1 {
			t.Fatal("closed too early")
		}
		time.Sleep(5 * time.Second)
		synctest.Wait()
		if r.server.Sessions() != 0 || r.reads() != 0 {
			t.Fatalf("%d sessions left, %d bytes held", r.server.Sessions(), r.reads())
		}
		other := dial().consuming("slow", "s", shared, 1)
		other.say(flowCmd(1, 10_000))
		other.hearEntries(1, 0, 99)
		if lines := r.log.with("is not reading"); len(lines) != 1 {
			t.Errorf("want one log line, got %q", lines)
		}
	})
}

func TestTrap35NothingComesBehindASeekAmidAStandstill(t *testing.T) {
	slowly(t, 50, 16<<10, func(t *testing.T, r *rig, slow *client, dial func() *client) {
		other := dial().consuming("slow", "s", shared, 2)
		sought := make(chan struct{})
		go func() {
			defer close(sought)
			m := seekTo(2, 3, 1, 20)
			other.say(m)
			other.hear("CLOSE_CONSUMER {consumer_id:2 *", "SUCCESS {request_id:3}")
		}()
		<-sought
		taken := 0 // frames of the current write arrive first
		for got := slow.receive(); got.GetCloseConsumer() == nil; got = slow.receive() {
			if taken++; got.GetMessage() == nil || taken > batchBytes/(16<<10) {
				t.Fatalf("unexpected frame\n%s", slow.story())
			}
		}
		slow.sync()
		if held := r.reads(); held != 0 {
			t.Errorf("%d bytes are still held", held)
		}
	})
}

func TestSlowClientDelaysNobody(t *testing.T) {
	slowly(t, 100, 16<<10, func(t *testing.T, r *rig, slow *client, dial func() *client) {
		d := dial().consuming("slow", "d", shared, 1)
		d.say(flowCmd(1, 10_000))
		d.hearEntries(1, 0, 99)
		d.producing("slow")
		d.publish(1, 100, "m")
		d.hearInAnyOrder("SEND_RECEIPT *", "MESSAGE {consumer_id:1 message_id {ledgerId:* entryId:100 *")
	})
}

// This test uses TCP, where one write carries several entries.
func TestDeliveryIsBoundedAndComplete(t *testing.T) {
	const most = 1500
	for _, size := range []int{10, maxCopiedEntry - 100, 2 * maxCopiedEntry, 100 << 10} {
		t.Run(fmt.Sprint(size), func(t *testing.T) {
			n := min(most, 8<<20/(size+1))
			r := serve(t, func(o *Options, _ *broker.Options) { o.DeliveryBytes = 64 << 10 })
			c := r.connect().producing("bounded")
			go func() {
				for i := range n {
					c.publish(1, uint64(i), string(make([]byte, size)))
				}
			}()
			for range n {
				c.hear("SEND_RECEIPT *")
			}
			c.consuming("bounded", "s", exclusive, 1)
			c.say(flowCmd(1, uint32(n)))
			for i := range n {
				m, err := wire.ParseMessage(c.receive().Entry)
				if err != nil || m.SequenceID != int64(i) {
					t.Fatalf("message %d: got %d, %v\n%s", i, m.SequenceID, err, c.story())
				}
			}
			if free := r.only().out.free.Load(); free > 64<<10 {
				t.Errorf("%d bytes free of %d", free, 64<<10)
			}
		})
	}
}
