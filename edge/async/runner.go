package async

import "sync"

// Runner runs a function on a goroutine that exists only while there is work, so an idle Runner
// costs no stack. Calls of the function never overlap. The zero value is ready.
type Runner struct {
	mu      sync.Mutex // leaf lock
	running bool
	woken   bool // Wake was called after the last call of fn began
	stopped bool
	wg      sync.WaitGroup
}

// Wake makes sure that a call of fn begins after this one, unless the Runner is stopped. Wakeups
// coalesce, so fn must be the same function every time. Wake does not block.
func (r *Runner) Wake(fn func()) {
	r.mu.Lock()
	defer r.mu.Unlock()

	if r.stopped {
		return
	}

	r.woken = true
	if r.running {
		return
	}

	r.running = true
	r.wg.Go(func() {
		for r.takeWakeup() {
			fn()
		}
	})
}

// takeWakeup consumes a pending wakeup. If there is none, the goroutine must exit.
func (r *Runner) takeWakeup() bool {
	r.mu.Lock()
	defer r.mu.Unlock()

	r.running = r.woken
	r.woken = false

	return r.running
}

// Stop makes later calls of Wake do nothing. It reports whether the goroutine has finished.
func (r *Runner) Stop() (idle bool) {
	r.mu.Lock()
	defer r.mu.Unlock()

	r.stopped = true

	return !r.running
}

// StopAndWait calls Stop and waits for the goroutine.
func (r *Runner) StopAndWait() {
	r.Stop()
	r.wg.Wait()
}
