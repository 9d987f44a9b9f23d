package memory

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
)

// used returns the reserved bytes of PoolPublish.
func used(l *Limiter) int64 {
	n, _ := l.Usage(PoolPublish)
	return n
}

func mustAcquire(t *testing.T, l *Limiter, n int64) Lease {
	t.Helper()
	lease, err := l.Acquire(t.Context(), PoolPublish, n)
	if err != nil || lease.Bytes() != n {
		t.Fatalf("Acquire(%d) = %d bytes, %v", n, lease.Bytes(), err)
	}

	return lease
}

func TestPoolSizes(t *testing.T) {
	l := NewLimiter(5600)
	for s, want := range map[Pool]int64{
		PoolPublish:      1200,
		PoolRead:         1200,
		PoolSubscription: 600,
		PoolCache:        300,
		PoolUplink:       900,
	} {
		if used, limit := l.Usage(s); used != 0 || limit != want {
			t.Errorf("pool %d: %d of %d used, want 0 of %d", s, used, limit, want)
		}
	}

	mustAcquire(t, l, 1200).Release()
	lease := mustAcquire(t, l, 1000)
	if _, ok := l.TryAcquire(PoolPublish, 301); ok {
		t.Error("acquired more than is free")
	}

	if _, ok := l.TryAcquire(PoolRead, 1200); !ok {
		t.Error("failed to acquire from an unused pool")
	}

	h, ok := l.TryAcquire(PoolPublish, 200)
	if !ok || used(l) != 1200 {
		t.Errorf("acquiring the remainder: %v with %d used, want true with 1200", ok, used(l))
	}

	lease.Release()
	h.Release()
	if used(l) != 0 {
		t.Errorf("%d bytes used after all releases, want 0", used(l))
	}

	(Lease{}).Release()
}

// A lease of any size leaves a quarter of the pool to small requests, and those leave an eighth to tiny ones.
func TestLargerLeasesLeaveReserve(t *testing.T) {
	l := NewLimiter(5600)
	mustAcquire(t, l, 5000)

	for _, step := range []struct {
		n    int64
		want bool
	}{{301, false}, {300, true}, {3, false}, {2, true}} {
		if _, ok := l.TryAcquire(PoolPublish, step.n); ok != step.want {
			t.Errorf("TryAcquire(%d) = %v, want %v", step.n, ok, step.want)
		}
	}

	for range 74 {
		mustAcquire(t, l, 2)
	}

	if _, ok := l.TryAcquire(PoolPublish, 1); ok {
		t.Error("acquired more than the reserve for tiny requests")
	}
}

func TestLeaseSplit(t *testing.T) {
	l := NewLimiter(5600)
	lease := mustAcquire(t, l, 1000)
	part := lease.Split(300)
	if lease.Bytes() != 700 || part.Bytes() != 300 || used(l) != 1000 {
		t.Errorf("leases of %d and %d bytes, %d used; want 700, 300 and 1000", lease.Bytes(), part.Bytes(), used(l))
	}

	large := lease.Split(900) // overdraws the pool
	if lease.Bytes() != 0 || large.Bytes() != 900 || used(l) != 1200 {
		t.Errorf("leases of %d and %d bytes, %d used; want 0, 900 and 1200", lease.Bytes(), large.Bytes(), used(l))
	}

	lease.Release()
	part.Release()
	large.Release()
	if used(l) != 0 {
		t.Errorf("%d bytes used after all releases, want 0", used(l))
	}

	var none Lease
	if none.Split(5).Bytes() != 0 {
		t.Error("splitting the zero lease returned bytes")
	}
}

func TestAcquireIsFIFO(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := NewLimiter(5600)
		held := mustAcquire(t, l, 300)
		more := mustAcquire(t, l, 300)
		held.Join(mustAcquire(t, l, 300))
		held.Join(more)
		held.Join(mustAcquire(t, l, 300))
		wait := func(n int64) chan Lease {
			got := make(chan Lease, 1)
			go func() { lease, _ := l.Acquire(t.Context(), PoolPublish, n); got <- lease }()
			synctest.Wait()
			return got
		}
		first := wait(300)
		second := wait(150)
		part := held.Split(200)
		part.Release()
		if synctest.Wait(); len(first)+len(second) > 0 {
			t.Fatal("a request was granted although the first one does not fit")
		}

		if _, ok := l.TryAcquire(PoolPublish, 3); ok {
			t.Fatal("TryAcquire overtook a waiter")
		}

		tiny, ok := l.TryAcquire(PoolPublish, 2)
		if !ok {
			t.Fatal("a tiny request did not overtake the waiters")
		}

		tiny.Release()
		held.Release()
		synctest.Wait()
		(<-first).Release()
		(<-second).Release()
		if used(l) != 0 {
			t.Errorf("%d bytes used after all releases, want 0", used(l))
		}
	})
}

// Canceling a request unblocks later ones and leaks no memory.
func TestAcquireCanceled(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := NewLimiter(5600)
		held := mustAcquire(t, l, 1000)
		ctx, cancel := context.WithCancel(t.Context())
		canceled := make(chan error, 1)
		go func() {
			_, err := l.Acquire(ctx, PoolPublish, 1100)
			canceled <- err
		}()
		synctest.Wait()
		next := make(chan Lease, 1)
		go func() { lease, _ := l.Acquire(t.Context(), PoolPublish, 200); next <- lease }()
		synctest.Wait()
		cancel()
		if err := <-canceled; !errors.Is(err, context.Canceled) {
			t.Errorf("canceled Acquire returned %v, want context.Canceled", err)
		}

		if lease := <-next; lease.Bytes() != 200 || used(l) != 1200 {
			t.Errorf("the next waiter got %d bytes with %d used, want 200 and 1200", lease.Bytes(), used(l))
		} else {
			lease.Release()
		}

		held.Release()
		if used(l) != 0 {
			t.Errorf("%d bytes used after all releases, want 0", used(l))
		}
	})
}

// A grant that races with cancellation must not leak.
func TestAcquireCanceledWhileGranted(t *testing.T) {
	for range 200 {
		synctest.Test(t, func(t *testing.T) {
			l := NewLimiter(5600)
			held := mustAcquire(t, l, 1200)
			ctx, cancel := context.WithCancel(t.Context())
			done := make(chan struct{})
			go func() {
				defer close(done)

				if lease, err := l.Acquire(ctx, PoolPublish, 1200); err == nil {
					lease.Release()
				}
			}()
			synctest.Wait()
			go held.Release()
			go cancel()
			<-done
			synctest.Wait()
			if used(l) != 0 {
				t.Fatalf("%d bytes used after all releases, want 0", used(l))
			}
		})
	}
}

// Small requests overtake large waiters. Large requests keep their order.
func TestSmallRequestsOvertakeLarge(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := NewLimiter(5600)
		wait := func(n int64) chan Lease {
			got := make(chan Lease, 1)
			go func() { lease, _ := l.Acquire(t.Context(), PoolPublish, n); got <- lease }()
			synctest.Wait()
			return got
		}
		held := mustAcquire(t, l, 800)
		first := wait(700)
		second := wait(310)
		third := wait(200)
		if len(first)+len(second) > 0 || len(third) != 1 {
			t.Fatalf("%d, %d and %d served, want the small one", len(first), len(second), len(third))
		}

		small, ok := l.TryAcquire(PoolPublish, 200)
		if !ok {
			t.Fatal("a small TryAcquire failed")
		}

		if _, ok := l.TryAcquire(PoolPublish, 301); ok {
			t.Fatal("a large TryAcquire overtook a waiter")
		}

		fourth := wait(100)
		if len(fourth) != 0 || !l.Contended(PoolPublish) {
			t.Fatal("acquired more than is free")
		}

		small.Release()
		if synctest.Wait(); len(fourth) != 1 {
			t.Fatal("released memory was not granted to the small waiter")
		}

		part := held.Split(301)
		held.Release()
		if synctest.Wait(); len(first)+len(second) != 0 {
			t.Fatal("a large request was granted too early")
		}

		part.Release()
		(<-third).Release()
		if synctest.Wait(); len(first) != 1 || len(second) != 0 {
			t.Fatalf("%d and %d served, want the first large one", len(first), len(second))
		}

		(<-first).Release()
		(<-fourth).Release()
		(<-second).Release()
		if used(l) != 0 || l.pools[PoolPublish].large != 0 {
			t.Errorf("%d bytes used and %d large after all releases, want 0", used(l), l.pools[PoolPublish].large)
		}
	})
}

// A small lease joined with a large one counts as large.
func TestLeaseJoin(t *testing.T) {
	l := NewLimiter(5600)
	for _, sizes := range [][2]int64{{100, 500}, {500, 100}, {100, 100}, {0, 500}} {
		var lease Lease
		for _, n := range sizes {
			if n > 0 {
				lease.Join(mustAcquire(t, l, n))
			}
		}

		lease.Join(Lease{})
		if lease.Bytes() != sizes[0]+sizes[1] {
			t.Errorf("joining %v gives %d bytes", sizes, lease.Bytes())
		}

		lease.Release()
		if used(l) != 0 || l.pools[PoolPublish].large != 0 {
			t.Errorf("%v: %d bytes used and %d large after all releases, want 0",
				sizes, used(l), l.pools[PoolPublish].large)
		}
	}
}

func TestObjectsBorrowFromPools(t *testing.T) {
	l := NewLimiter(32 << 20)
	takeAll := func() (n int) {
		for ; ; n++ {
			lease, ok := l.TryAcquire(PoolPublish, 256<<10)
			if !ok {
				return n
			}

			defer lease.Release()
		}
	}
	if got := takeAll(); got != 27 {
		t.Errorf("%d publishes of 256 KiB fit without objects, want 27", got)
	}

	l.objects.Add(l.objects.limit)
	if got := takeAll(); got != 2 {
		t.Errorf("%d publishes of 256 KiB fit with objects at their limit, want 2, which leave the reserve", got)
	}
}
