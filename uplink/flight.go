package uplink

// trickle is up to how many bytes in its window a topic waits for no turn, if that is all it has. The end of a
// backlog does wait: many may end together.
const trickle = 4 << 10

// fitsWindow reports whether the topic's own window has room for a send. A large one may pass its end: else
// each would travel alone, and nothing would show that the link has room for more.
func (se *sender) fitsWindow(bytes, frames int) bool {
	w, window := &se.f.line.window, se.windowBytes()
	if se.breadth.Draining && w.unanswered > 0 {
		se.f.line.patient = true // no next batch comes that would close an open one
		return false
	}
	if frames == 1 && (w.unanswered <= se.f.line.open || bytes > window/4 && w.away < window) {
		return true
	}
	return w.away+bytes <= window
}

// maySend reports whether window, link and budget have room for a send.
func (se *sender) maySend(bytes, frames int) bool {
	if !se.fitsWindow(bytes, frames) {
		return false
	}
	se.draining = se.draining || se.f.line.window.bytes > trickle || se.f.full.Load()
	if se.queued || se.draining && !se.f.up.flight.Admit(se.f.inbox.wake, bytes, se.f.looked) {
		se.queued, se.f.line.patient = true, true // no next batch comes soon that would close an open one
		return false
	}
	se.f.line.thronged = se.f.up.flight.Saturated(bytes)
	return se.afford(bytes, frames)
}
