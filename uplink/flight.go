package uplink

// trickleBytes is up to how many bytes in its window a topic waits for no turn, if that is all it has. The end of a
// backlog does wait: many may end together.
const trickleBytes = 4 << 10

// fitsWindow reports whether the topic's own window has room for a send. A large one may pass its end: else
// each would travel alone, and nothing would show that the link has room for more.
func (se *sender) fitsWindow(bytes, frames int) bool {
	w, window := &se.f.planner.Window, se.windowBytes()
	if se.window.Draining && w.InFlight > 0 {
		se.f.planner.FlushDue = true // no next batch comes that would close an open one
		return false
	}
	if frames == 1 && (w.InFlight <= se.f.planner.OpenBatch || bytes > window/4 && w.SentBytes < window) {
		return true
	}
	return w.SentBytes+bytes <= window
}

// maySend reports whether window, link and budget have room for a send.
func (se *sender) maySend(bytes, frames int) bool {
	if !se.fitsWindow(bytes, frames) {
		return false
	}
	se.draining = se.draining || se.f.planner.Window.Bytes > trickleBytes || se.f.full.Load()
	if se.queued || se.draining && !se.f.up.window.Admit(se.f.mailbox.wake, bytes, se.f.now) {
		se.queued, se.f.planner.FlushDue = true, true // no next batch comes soon that would close an open one
		return false
	}
	se.f.planner.LinkSaturated = se.f.up.window.Saturated(bytes)
	return se.reserveDataCap(bytes, frames)
}
