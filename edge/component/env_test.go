package component

import (
	"context"
	"errors"
	"log/slog"
	"testing"
	"testing/synctest"
	"time"
)

func TestStuckClientsLeaveTimeForTheRest(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		log := slog.New(slog.DiscardHandler)
		stuck := func(ctx context.Context) error {
			<-ctx.Done()
			return ctx.Err()
		}
		start := time.Now()
		if err := CloseClients(t.Context(), log, stuck); err != nil || time.Since(start) != clientsTimeout {
			t.Errorf("%v after %v", err, time.Since(start))
		}

		ctx, cancel := context.WithTimeout(t.Context(), clientsTimeout/2)
		defer cancel()

		if err := CloseClients(ctx, log, stuck); err == nil {
			t.Error("got nil for an aborted shutdown, want an error")
		}

		broken := errors.New("broken")
		err := CloseClients(t.Context(), log, func(context.Context) error { return broken })
		if !errors.Is(err, broken) {
			t.Errorf("got %v, want the close error", err)
		}
	})
}
