package mqtt

import (
	"cmp"
	"time"
)

// slot is a delivery that was read from a queue or sent, and is not finished.
type slot struct {
	delivery // msg is nil unless it is in memory
	queue    *queue
	audience *audience // lists its message, unless it is evicted
	seq      int64
	index    int64 // numbers the slots of a queue
	state    slotState
	repeat   bool // the slot before it has the same message
	recorded bool // the saved cursor has it, so its packet ID is the same after a crash
	evicted  bool // its entry may be gone, so it cannot be sent again
	finished bool // no longer in queue.open
	packetID uint16
	writer   *connWriter   // the writer that it is assigned to or was sent by, or nil
	sentAt   time.Duration // the server's uptime
}

type slotState byte

const (
	slotUnsent   slotState = iota
	slotSent               // PUBLISH was sent
	slotReceived           // PUBREC has arrived, but is not saved yet
	slotReleased           // PUBREL may be sent
)

// needsEntry reports whether the slot's message may have to be sent again.
func (sl *slot) needsEntry() bool { return sl.state <= slotSent && !sl.evicted }

// mayBeDuplicate reports whether the client may have received the slot's message before.
func (sl *slot) mayBeDuplicate() bool {
	return sl.state != slotUnsent || sl.seq < sl.queue.uncertainEnd
}

func compareSlots(a, b *slot) int { return cmp.Compare(a.index, b.index) }

// unloadLocked releases the message of a slot.
func (sl *slot) unloadLocked(b *bufferBudget) {
	if sl.msg != nil {
		b.release(sl.msg)
		sl.msg = nil
	}
}
