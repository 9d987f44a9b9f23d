package uplink

// trickle is up to how many bytes in its window a topic waits for no turn, if that is all it has. The end of a
// backlog does wait: many may end together.
const trickle = 4 << 10

// fitsWindow reports whether the topic's own window has room for a send. A large one may pass its end: else
// each would travel alone, and nothing would show that the link has room for more.
func (f *forwarder) fitsWindow(bytes, frames int) bool {
	w, window := &f.line.window, f.windowBytes()
	if f.breadth.Draining && w.unanswered > 0 {
		f.line.patient = true // no next batch comes that would close an open one
		return false
	}
	if frames == 1 && (w.unanswered <= f.line.open || bytes > window/4 && w.away < window) {
		return true
	}
	return w.away+bytes <= window
}

// maySend reports whether window, link and budget have room for a send.
func (f *forwarder) maySend(bytes, frames int) bool {
	if !f.fitsWindow(bytes, frames) {
		return false
	}
	f.draining = f.draining || f.line.window.bytes > trickle || f.full.Load()
	if f.queued || f.draining && !f.up.flight.Admit(f.inbox.wake, bytes, f.looked) {
		f.queued, f.line.patient = true, true // no next batch comes soon that would close an open one
		return false
	}
	f.line.thronged = f.up.flight.Saturated(bytes)
	return f.afford(bytes, frames)
}
