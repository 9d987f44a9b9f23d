package memory

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"sync"
	"testing"
	"testing/iotest"
	"testing/synctest"
	"time"
)

// sender describes a client that uploads size bytes: burst of them at once, and then rate per second.
type sender struct {
	role, host        string
	size, burst, rate int
}

// pacedBody is the body of a sender.
type pacedBody struct {
	sender
	ctx context.Context
}

func (b *pacedBody) Read(p []byte) (int, error) {
	if n := min(len(p), b.burst); n > 0 {
		b.burst -= n
		return n, nil
	}

	n := min(len(p), b.rate)
	select {
	case <-time.After(time.Duration(n) * time.Second / time.Duration(b.rate)):
		return n, nil
	case <-b.ctx.Done():
		return 0, b.ctx.Err()
	}
}

// upload returns nil once the body has arrived, or else why it has not.
func (s sender) upload(ctx context.Context, l *Limiter) error {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)

	c := l.NewClient(s.host, cancel)
	defer c.Close()

	c.SetRole(s.role)
	_, lease, err := c.NewTransfer(PoolPublish).Receive(ctx, &Body{From: &pacedBody{s, ctx}, Size: s.size})
	lease.Release()
	if err != nil {
		return context.Cause(ctx)
	}

	return nil
}

func fastSender(host string, size int) sender { return sender{host: host, size: size, burst: size} }

// disturb makes n clients of each kind upload again and again, until stop is called.
func disturb(t *testing.T, l *Limiter, n int, kinds ...sender) (stop func()) {
	ctx, cancel := context.WithCancel(t.Context())
	var wg sync.WaitGroup
	for _, s := range kinds {
		for range n {
			wg.Go(func() {
				for ctx.Err() == nil {
					_ = s.upload(ctx, l)
				}
			})
		}

		time.Sleep(100 * time.Millisecond)
	}

	return func() {
		cancel()
		wg.Wait()
		st := &l.pools[PoolPublish]
		if st.used != 0 || st.large != 0 || st.extending != 0 || st.transferring != 0 || st.slow != 0 {
			t.Errorf("the pool is not empty in the end: %+v", st)
		}
	}
}

func TestSlowSendersDoNotDelayOthers(t *testing.T) {
	const steady = 2 * MinRate
	for name, c := range map[string]struct {
		n       int
		kinds   []sender
		sameMax int // the largest message of the same host that must not wait
	}{
		"one slow upload":       {1, []sender{{size: 3_700_000, rate: steady}}, 5 << 20},
		"announcements":         {200, []sender{{size: 5 << 20, rate: 1}}, 5 << 20},
		"stalls near the start": {30, []sender{{size: 5 << 20, burst: 10_000, rate: 1}}, 5 << 20},
		"stalls near the end":   {4, []sender{{size: 5 << 20, burst: 5<<20 - 100, rate: 1}}, 300_000},
		"many slow uploads":     {30, []sender{{size: 1 << 20, rate: steady}}, 300_000},
		"many small stalls":     {300, []sender{{size: 60_000, burst: 50_000, rate: 1}}, 10_000},
		"all sizes": {
			30,
			[]sender{
				{size: 5 << 20, rate: steady},
				{size: 500_000, rate: steady},
				{size: 60_000, burst: 5000, rate: 1},
			},
			10_000,
		},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				l := NewLimiter(32 << 20)
				defer disturb(t, l, c.n, c.kinds...)()

				time.Sleep(10 * time.Second)

				for _, size := range []int{100, 10_000, 300_000, 2 << 20, 5 << 20} {
					for _, host := range []string{"", "other"} {
						if size > c.sameMax && (host == "" || size > 300_000) {
							continue
						}

						began := time.Now()
						err := fastSender(host, size).upload(t.Context(), l)
						if err != nil || time.Since(began) > time.Second {
							t.Errorf("%d bytes from host %q took %v; error %v", size, host, time.Since(began), err)
						}
					}
				}
			})
		})
	}
}

func TestSlowUploadArrivesAmongStalledOnes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := NewLimiter(32 << 20)
		defer disturb(t, l, 5, sender{size: 5 << 20, burst: 2 << 20, rate: 1},
			sender{size: 1 << 20, burst: 500_000, rate: 1})()

		began := time.Now()
		err := (sender{host: "camera", size: 3_700_000, rate: 125_000}).upload(t.Context(), l)
		if err != nil || time.Since(began) > 45*time.Second {
			t.Errorf("the upload took %v; error %v", time.Since(began), err)
		}
	})
}

func TestStalledSenderIsEvictedOnlyIfOthersWait(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := NewLimiter(32 << 20)
		stalled := sender{size: 5 << 20, burst: 2 << 20, rate: 1}
		ended := make(chan error, 2)
		go func() { ended <- stalled.upload(t.Context(), l) }()
		go func() { ended <- stalled.upload(t.Context(), l) }()
		if time.Sleep(time.Minute); len(ended) > 0 {
			t.Fatalf("evicted without a waiter: %v", <-ended)
		}

		if err := fastSender("", 5<<20).upload(t.Context(), l); err != nil {
			t.Error(err)
		}

		if err := <-ended; !errors.Is(err, ErrEvicted) {
			t.Errorf("the stalled upload ended with %v, want ErrEvicted", err)
		}
	})
}

func TestCallersThatExtendLeasesDoNotDeadlock(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := NewLimiter(5600)
		leases := []Lease{
			mustAcquire(t, l, 400), mustAcquire(t, l, 400), mustAcquire(t, l, 200), mustAcquire(t, l, 200),
		}
		var wg sync.WaitGroup
		for _, lease := range leases {
			wg.Go(func() {
				if err := l.Extend(t.Context(), PoolPublish, &lease, lease.Bytes()*3/2); err != nil || used(l) > 1400 {
					t.Errorf("error %v with %d bytes in use", err, used(l))
				}

				time.Sleep(time.Second)
				lease.Release()
			})
			synctest.Wait()
		}

		wg.Wait()
	})
}

func TestReceiveReturnsTheBody(t *testing.T) {
	l := NewLimiter(32 << 20)
	transfer := l.NewClient("", nil).NewTransfer(PoolPublish)
	for _, size := range []int{0, 1, headBytes, headBytes + 1, firstStage, 300_000, 2 << 20} {
		want := bytes.Repeat([]byte("0123456"), size/7+1)[:size]
		for i, b := range []Body{
			{Size: size},
			{Size: size, Buffered: size},
			{Size: size, Buffered: size / 2},
			{Size: 3 << 20, Unsized: true},
		} {
			name := fmt.Sprintf("%d bytes, case %d", size, i)
			b.From = iotest.HalfReader(bytes.NewReader(want))
			b.Headroom = 3
			b.Overhead = 100
			got, lease, err := transfer.Receive(t.Context(), &b)
			if err != nil || !bytes.Equal(got[3:], want) || lease.Bytes() != int64(cap(got)+100) {
				t.Fatalf("%s: got %d bytes with a lease of %d; error %v", name, len(got), lease.Bytes(), err)
			}

			lease.Release()
		}

		_, _, err := transfer.Receive(t.Context(), &Body{From: bytes.NewReader(want), Size: size + 1})
		if !errors.Is(err, io.ErrUnexpectedEOF) || used(l) != 0 {
			t.Errorf("a body that ends after %d bytes: error %v with %d bytes in use", size, err, used(l))
		}
	}
}
