package daemon

import (
	"context"
	"errors"
	"log/slog"
	"os"
	"slices"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"wayside/cmd/wayside/internal/cmdtest"
	"wayside/cmd/wayside/internal/exit"
	"wayside/cmd/wayside/internal/host"
)

// Steps are stopped in reverse order, each once, also behind one that fails.
func TestShutdownStackStopsInReverseOrder(t *testing.T) {
	var k shutdownStack
	var order []string
	for _, name := range []string{"store", "broker", "clients"} {
		k.push(name, func(context.Context) error {
			order = append(order, name)
			if name == "broker" {
				return errors.New("no")
			}
			return nil
		})
	}
	if err := k.stop(t.Context()); err == nil || err.Error() != "stop broker: no" {
		t.Errorf("error %v", err)
	}
	if err := k.stop(t.Context()); err != nil {
		t.Errorf("a second stop says %v", err)
	}
	if want := []string{"clients", "broker", "store"}; !slices.Equal(order, want) {
		t.Errorf("order %v, want %v", order, want)
	}
}

// shutdownWith is a stop under way of a broker whose only step is the given one.
func shutdownWith(step func(context.Context) error, signals ...os.Signal) error {
	sent := make(chan os.Signal, len(signals))
	for _, sig := range signals {
		sent <- sig
	}
	s := &server{log: slog.New(slog.DiscardHandler), dataDir: host.DataDir{Path: "DIR"}}
	s.push("clients", step)
	return s.shutdown(sent)
}

func TestSecondSignalAbortsShutdown(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		start := time.Now()
		err := shutdownWith(func(ctx context.Context) error {
			<-ctx.Done()
			return ctx.Err()
		}, syscall.SIGHUP, syscall.SIGTERM)
		cmdtest.WantExitError(t, err, exit.Failure, "was cut short: DIR: stop clients: context canceled; everything confirmed is on disk")
		if took := time.Since(start); took != 0 {
			t.Errorf("it took %v", took)
		}
	})
}

func TestShutdownHasADeadline(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		start := time.Now()
		err := shutdownWith(func(ctx context.Context) error {
			<-ctx.Done()
			return nil
		})
		if err != nil || time.Since(start) != stopTimeout {
			t.Errorf("a step that ends when it is cut: %v after %v", err, time.Since(start))
		}
		start = time.Now()
		stuck := make(chan struct{})
		err = shutdownWith(func(context.Context) error {
			<-stuck
			return nil
		})
		cmdtest.WantExitError(t, err, exit.Failure, "was cut short: DIR: the disk does not answer; everything confirmed is on disk")
		if took := time.Since(start); took != stopTimeout+abortGrace {
			t.Errorf("a stuck step was waited for %v", took)
		}
		close(stuck)
	})
}

// A client that takes nothing costs the steps behind it no time, and is no failure.
func TestStuckClientsLeaveTimeForTheRest(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := &server{log: slog.New(slog.DiscardHandler)}
		stuck := func(ctx context.Context) error {
			<-ctx.Done()
			return ctx.Err()
		}
		start := time.Now()
		if err := s.closeClients(t.Context(), stuck); err != nil || time.Since(start) != clientsTimeout {
			t.Errorf("%v after %v", err, time.Since(start))
		}
		ctx, cancel := context.WithTimeout(t.Context(), clientsTimeout/2)
		defer cancel()
		if err := s.closeClients(ctx, stuck); err == nil {
			t.Error("a stop that was cut itself is not told")
		}
		broken := errors.New("broken")
		if err := s.closeClients(t.Context(), func(context.Context) error { return broken }); !errors.Is(err, broken) {
			t.Errorf("an error of another kind: %v", err)
		}
	})
}
