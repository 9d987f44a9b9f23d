package flow

import (
	"testing"
	"testing/synctest"
	"time"

	"wayside/uplink/internal/priority"
)

const testRoundTrip = 100 * time.Millisecond

func newTestWindow() *Window {
	w := NewWindow(4*MaxBatch, time.Second)
	w.NoteRoundTrip(testRoundTrip)
	return w
}

func isReady(g *Grant) bool {
	select {
	case <-g.Ready:
		return true
	default:
		return false
	}
}

// exchange sends at most size bytes, whose receipt takes the given time, and returns the size of their grant.
func exchange(w *Window, size int, took time.Duration) int {
	g := w.Request(priority.Normal, true, 0)
	defer g.Done()

	<-g.Ready
	granted := g.Bytes
	g.Resize(min(size, granted))
	g.Sending()
	time.Sleep(took)
	g.Confirmed()

	return granted
}

func TestWindowFollowsTheReceipts(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newTestWindow()
		for i, c := range []struct {
			size int
			took time.Duration
			want int
		}{
			{100, testRoundTrip, initialWindow},
			{MaxBatch, testRoundTrip, initialWindow}, // a small batch has not raised it
			{MaxBatch, testRoundTrip, 2 * initialWindow},
			{MaxBatch, 1500 * time.Millisecond, 4 * initialWindow},
			{MaxBatch, 5 * time.Second, 4 * initialWindow}, // that receipt was neither prompt nor late
			{MaxBatch, testRoundTrip, 2 * initialWindow},
		} {
			if got := exchange(w, c.size, c.took); got != c.want {
				t.Errorf("grant %d has %d bytes, want %d", i, got, c.want)
			}
		}

		w.Reset()
		if got := exchange(w, MaxBatch, testRoundTrip); got != MinWindow {
			t.Errorf("%d bytes after Reset", got)
		}
	})
}

func TestWindowGrowsToFullBatchesOnALongRoundTrip(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := NewWindow(4*MaxBatch, time.Second)
		size := 0
		for range 12 {
			size = exchange(w, MaxBatch, 3*time.Second)
		}

		if size != MaxBatch {
			t.Errorf("batches have %d bytes", size)
		}
	})
}

func TestSendWithoutReceiptDoesNotStopOtherTopics(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newTestWindow()
		stuck := w.Request(priority.Normal, true, 0)
		stuck.Sending()
		next := w.Request(priority.Normal, true, 0)
		if isReady(next) {
			t.Error("a full window has granted a request")
		}

		<-next.Ready // a deadlock fails the test
		next.Done()
		stuck.Done()
	})
}

func TestHighPriorityDoesNotWaitAndLeavesATenth(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newTestWindow()
		normal := w.Request(priority.Normal, true, 0)
		high := w.Request(priority.High, true, 0)
		if !isReady(normal) || !isReady(high) {
			t.Fatal("a request waits")
		}

		normal.Done()
		w.SetUrgent(true)
		if g := w.Request(priority.Normal, true, 0); !isReady(g) || g.Bytes > initialWindow/10 {
			t.Errorf("ready %v with %d bytes beside an urgent topic", isReady(g), g.Bytes)
		}
	})
}

func TestMessageLargerThanTheWindowIsSentAlone(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newTestWindow()
		small := w.Request(priority.Normal, true, 0)
		small.Resize(100)
		large := w.Request(priority.Normal, true, MaxBatch)
		withdrawn := w.Request(priority.Normal, true, 0)
		if isReady(large) || isReady(withdrawn) {
			t.Fatal("a request was granted beside or before the large message")
		}

		withdrawn.Done()
		small.Done()
		if !isReady(large) || large.Bytes != MaxBatch {
			t.Errorf("ready %v with %d bytes", isReady(large), large.Bytes)
		}
	})
}

func TestSmallSendBehindALargeOneDoesNotGrowTheWindow(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newTestWindow()
		large := w.Request(priority.Normal, true, 0)
		large.Sending()
		time.Sleep(time.Second)
		alarm := w.Request(priority.High, true, 0)
		alarm.Resize(200)
		alarm.Sending()
		time.Sleep(700 * time.Millisecond)

		for _, g := range []*Grant{large, alarm} {
			g.Confirmed()
			g.Done()
		}

		if got := exchange(w, MaxBatch, testRoundTrip); got != initialWindow {
			t.Errorf("the next grant has %d bytes, want %d", got, initialWindow)
		}
	})
}

func TestTopicThatWasUpToDateDoesNotWaitForBacklogs(t *testing.T) {
	w := NewWindow(MinWindow, time.Second)
	request := func(behind bool) *Grant { return w.Request(priority.Normal, behind, MinWindow) }
	sending := request(true)
	next := request(true)
	backlog := request(true)
	first := request(false)
	second := request(false)

	for i, g := range []*Grant{sending, next, first, second, backlog} {
		if !g.granted {
			t.Fatalf("request %d is not granted in its turn", i)
		}

		g.Done()
	}
}

func TestBatchesGrowBesideQuietTopics(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newTestWindow()
		size := 0
		for range 8 {
			var quiet []*Grant
			for range 10 {
				g := w.Request(priority.Normal, false, 0)
				<-g.Ready
				g.Resize(100)
				g.Sending()
				quiet = append(quiet, g)
			}

			size = exchange(w, MaxBatch, testRoundTrip)

			for _, g := range quiet {
				g.Confirmed()
				g.Done()
			}
		}

		if size < 128<<10 {
			t.Errorf("batches have %d bytes beside quiet topics", size)
		}

		if alone := exchange(w, MaxBatch, testRoundTrip); alone > 3*size {
			t.Errorf("batches jump from %d to %d bytes when the quiet topics pause", size, alone)
		}
	})
}

func TestTenthBesideAnUrgentTopicDoesNotGrowTheWindow(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newTestWindow()
		w.SetUrgent(true)
		first := exchange(w, MaxBatch, testRoundTrip)
		if second := exchange(w, MaxBatch, testRoundTrip); second != first {
			t.Errorf("the share has changed from %d to %d bytes", first, second)
		}
	})
}
