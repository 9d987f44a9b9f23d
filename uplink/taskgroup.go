package uplink

import "sync"

// taskGroup tracks goroutines. Unlike with a sync.WaitGroup, Go may be called during Wait even if
// the count is zero. A new entry can start a forwarder's goroutine at any time.
type taskGroup struct {
	mu    sync.Mutex
	n     int
	empty sync.Cond
}

func newTaskGroup() *taskGroup {
	g := &taskGroup{}
	g.empty.L = &g.mu
	return g
}

// Go runs f on a goroutine of the group.
func (g *taskGroup) Go(f func()) {
	g.mu.Lock()
	g.n++
	g.mu.Unlock()
	go func() {
		defer g.done()

		f()
	}()
}

func (g *taskGroup) done() {
	g.mu.Lock()
	defer g.mu.Unlock()

	g.n--
	if g.n == 0 {
		g.empty.Broadcast()
	}
}

// Wait blocks until the group is empty. More goroutines may start afterward.
func (g *taskGroup) Wait() {
	g.mu.Lock()
	defer g.mu.Unlock()

	for g.n > 0 {
		g.empty.Wait()
	}
}
