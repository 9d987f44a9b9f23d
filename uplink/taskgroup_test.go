package uplink

import (
	"sync"
	"testing"
)

// A sync.WaitGroup panics in this situation.
func TestTaskGroupAllowsGoDuringWait(t *testing.T) {
	g := newTaskGroup()
	stop := make(chan struct{})
	var both sync.WaitGroup
	for range 2 {
		both.Go(func() {
			for {
				select {
				case <-stop:
					return
				default:
					g.Go(func() {})
				}
			}
		})
	}
	for range 1000 {
		g.Wait()
	}
	close(stop)
	both.Wait()
	ended := false
	g.Go(func() { ended = true })
	if g.Wait(); !ended {
		t.Error("Wait returned before the goroutine finished")
	}
}
