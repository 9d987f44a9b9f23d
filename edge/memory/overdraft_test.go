package memory

import (
	"context"
	"testing"
	"testing/synctest"
)

func TestOverdraftTakesTurnsAndWaitsForKeptResults(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := NewLimiter(32 << 20)
		o := l.NewOverdraft(PoolRead)
		size := 2 * l.Capacity(PoolRead)
		end, err := o.Scratch(t.Context(), size)
		if used, _ := l.Usage(PoolRead); err != nil || used != size || len(o.lock) == 0 {
			t.Fatalf("during a turn: %d of %d bytes are leased, error %v; or the lock is free", used, size, err)
		}

		began := make(chan error, 1)
		go func() { began <- o.Begin(t.Context()) }()
		synctest.Wait()
		kept := o.KeepIfOverdrawn(size)
		end()
		synctest.Wait()
		if len(began) > 0 || o.Waiting() != 1 {
			t.Fatalf("a turn began while %d bytes were kept", kept)
		}

		err = o.BeginScratch(t.Context())
		if err != nil { // synctest reports a deadlock if it waits for the kept results
			t.Fatal(err)
		}

		if n := o.KeepIfOverdrawn(1); n != 0 {
			t.Errorf("%d bytes are kept although the pool has room", n)
		}

		o.End()
		o.Repay(kept)
		if err := <-began; err != nil {
			t.Fatal(err)
		}

		ctx, cancel := context.WithCancel(t.Context())
		cancel()
		if o.Begin(ctx) == nil {
			t.Error("a second turn began")
		}
	})
}
