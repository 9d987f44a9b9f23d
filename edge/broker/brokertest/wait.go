package brokertest

import (
	"errors"
	"testing"
	"time"
)

// WaitTimeout bounds every wait in these tests. A passing test needs far less.
const WaitTimeout = 10 * time.Second

// Recv returns the next value from ch, and fails the test after WaitTimeout.
func Recv[V any](t *testing.T, ch <-chan V) V {
	t.Helper()

	select {
	case v := <-ch:
		return v
	case <-time.After(WaitTimeout):
		t.Fatal("timed out waiting on a channel")
		panic("unreachable")
	}
}

// Eventually polls until ok returns true and fails the test after WaitTimeout.
func Eventually(t *testing.T, desc string, ok func() bool) {
	t.Helper()

	for deadline := time.Now().Add(WaitTimeout); !ok(); {
		if time.Now().After(deadline) {
			t.Fatalf("timed out waiting until %s", desc)
		}

		wake := time.NewTimer(time.Millisecond)
		<-wake.C
	}
}

// Rounds returns how often a test repeats a step that depends on chance: n times, or a fifth of that with -short.
func Rounds(n int) int {
	if testing.Short() {
		return n / 5
	}

	return n
}

// WantErr fails the test unless errors.Is(err, want).
func WantErr(t *testing.T, desc string, err, want error) {
	t.Helper()
	if !errors.Is(err, want) {
		t.Errorf("%s: got %v, want %v", desc, err, want)
	}
}

// QuietPeriod is how long a test waits to check that something does not happen.
const QuietPeriod = 30 * time.Millisecond

// GoErr runs do in a new goroutine and returns a channel for its error.
func GoErr(do func() error) <-chan error {
	ch := make(chan error, 1)
	go func() { ch <- do() }()
	return ch
}

// WantBlocked fails the test if ch delivers a result within QuietPeriod.
func WantBlocked(t *testing.T, desc string, ch <-chan error) {
	t.Helper()

	select {
	case err := <-ch:
		t.Fatalf("%s returned %v, want it to block", desc, err)
	case <-time.After(QuietPeriod):
	}
}
