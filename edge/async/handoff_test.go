package async

import (
	"slices"
	"sync"
	"testing"
)

func TestHandoffKeepsOrderWithoutWaitingForTheMutex(t *testing.T) {
	var mu sync.Mutex
	h := Handoff{Mutex: &mu}
	var order []int
	for i := range 1000 {
		held := i%7 == 0
		if held {
			mu.Lock()
		}

		h.Do(func() { order = append(order, i) })
		if held {
			mu.Unlock()
		}
	}

	h.Wait()
	if len(order) != 1000 || !slices.IsSorted(order) {
		t.Errorf("the functions ran in the order %v", order)
	}
}
