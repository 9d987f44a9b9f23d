package pulsar

import (
	"fmt"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"wayside/edge/memory"
	"wayside/wire/pulsarpb"
)

// Many subscriptions catch up at once on more data than fits in memory.
func TestFieldMG05ManyThatDoNotReadShareOneBudget(t *testing.T) {
	const n, size, subs = 40, 50 << 10, 60
	inBubble(t, func(t *testing.T, r *rig, dial func() *client) {
		login := filled(t, dial, "catchup", n, size)
		slow := make([]*client, subs)
		for i := range slow {
			slow[i] = login().consuming("catchup", fmt.Sprint("s", i), exclusive, 1)
			slow[i].say(flowCmd(1, 1000))
			synctest.Wait()
		}
		_, limit := r.broker.Memory().Usage(memory.PoolRead)
		if wanted := int64(subs * n * size); wanted < 4*limit {
			t.Fatalf("%d bytes are too few to test a pool of %d", wanted, limit)
		}
		// Each read may exceed its lease by one entry.
		most := limit + int64(r.broker.Options().ConcurrentReads*(size+1<<10))
		for range 5 {
			if held := r.reads(); held > most {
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
						c, next = login().consuming("catchup", fmt.Sprint("s", i), exclusive, 1), 0
						c.say(flowCmd(1, 1000))
					case got.GetType() == pulsarpb.BaseCommand_PING:
						c.say(&pulsarpb.CommandPong{})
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
		if held := r.reads(); held != 0 {
			t.Errorf("%d bytes are still held", held)
		}
	})
}

func TestFieldES05NewcomersConnectWhileTheDiskIsBusy(t *testing.T) {
	const clients, each = 100, 10
	r := serve(t)
	var all []*client
	for range clients {
		all = append(all, r.connect().producing("busy"))
	}
	r.store.Hold()
	for _, c := range all {
		for i := range uint64(each) {
			c.publish(1, i, "m")
		}
	}
	for range 10 {
		begin := time.Now()
		r.connect().sync()
		if st := r.broker.Stats(); st.Producers != clients {
			t.Errorf("%d producers", st.Producers)
		}
		if elapsed := time.Since(begin); elapsed > 2*time.Second {
			t.Errorf("a new connection took %s", elapsed)
		}
	}
	r.store.Release()
	for _, c := range all {
		for range each {
			c.hear("SEND_RECEIPT *")
		}
	}
}
