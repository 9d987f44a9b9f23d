package edge

import "sync"

// Counters holds the counters of a component in a value of its status type T, so that each counter is declared once:
// as a field of T, with the tags that package metrics reads. It is safe for concurrent use. The zero value is ready.
type Counters[T any] struct {
	mu    sync.Mutex
	value T
}

// Update calls change with the counters. change must not block or keep its argument.
func (c *Counters[T]) Update(change func(*T)) {
	c.mu.Lock()
	defer c.mu.Unlock()

	change(&c.value)
}

// Load returns a copy of the counters.
func (c *Counters[T]) Load() T {
	c.mu.Lock()
	defer c.mu.Unlock()

	return c.value
}
