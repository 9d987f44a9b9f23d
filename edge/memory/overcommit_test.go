package memory

import (
	"testing"
	"testing/synctest"
	"time"
)

func TestPoolsTakeTurnsAtLargeMessagesWhileMemoryIsShort(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const size = 5_000_000
		l := NewLimiter(32 << 20)
		acquire := func(pool Pool, n int64) chan Lease {
			granted := make(chan Lease, 1)
			go func() {
				lease, _ := l.Acquire(t.Context(), pool, n)
				granted <- lease
			}()
			synctest.Wait()

			return granted
		}
		published := acquire(PoolPublish, size)
		read := acquire(PoolRead, size)
		if len(published) == 0 || len(read) == 0 {
			t.Fatal("a message waits although both pools have room")
		}

		(<-published).Release()
		(<-read).Release()

		l.Objects().Add(l.Objects().Limit() * 3 / 4)
		first := <-acquire(PoolPublish, size)
		read = acquire(PoolRead, size)
		published = acquire(PoolPublish, size)
		if small := acquire(PoolRead, 1000); len(read) > 0 || len(small) == 0 {
			t.Fatal("want only the large read to wait for the large publish")
		}

		first.Release()
		if synctest.Wait(); len(read) == 0 || len(published) > 0 {
			t.Fatal("want the read to precede the second publish")
		}

		began := time.Now()
		<-published // the read lease is never released
		if waited := time.Since(began); waited < maxOvercommit || waited > maxOvercommit+reviewInterval {
			t.Errorf("the publish waited %v for a stalled read, want %v", waited, maxOvercommit)
		}
	})
}

func TestLargeLeaseThatWaitsForMoreAdmitsNoOtherLargeOne(t *testing.T) {
	l := NewLimiter(32 << 20)
	st := &l.pools[PoolPublish]
	small := l.ForceAcquire(PoolPublish, 256<<10)
	large := l.ForceAcquire(PoolPublish, 5<<20)
	st.mu.Lock()
	defer st.mu.Unlock()

	st.setWaitingLocked(&waiter{request: request{held: large}}, true)
	if st.mayOverdraw(&request{n: 5 << 20, held: small}) {
		t.Error("a second large lease is granted before the first one can finish")
	}

	if !st.mayOverdraw(&request{n: 5 << 20, held: large}) {
		t.Error("the first large lease cannot finish")
	}
}
