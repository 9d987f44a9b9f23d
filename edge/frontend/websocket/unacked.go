package websocket

import (
	"time"

	"wayside/edge"
)

const (
	// maxUnacked limits the messages that a consumer has received and not acknowledged. Only pull
	// mode and negative acknowledgements can reach it.
	maxUnacked = 10_000
	// unackedBytes is the memory of one such message. It includes the free slots of a map that has just grown, and
	// is charged in steps of unackedStep messages.
	unackedBytes = 168
	unackedStep  = 32
	// redeliveryTick is the shortest time between two searches for messages to redeliver.
	redeliveryTick = 100 * time.Millisecond
)

// unacked tracks the messages that a consumer has received and not acknowledged.
type unacked struct {
	messages map[messageID]unackedMessage
	nacked   int // the messages that are negatively acknowledged
	capacity int // the messages for which memory is charged

	timer *time.Timer
	due   time.Time // when timer fires; zero if it is not set
}

type unackedMessage struct {
	redeliverAt time.Time // zero means never
	nacked      bool
}

// makeRoom reports whether another message can be tracked. It charges c for more if necessary.
func (u *unacked) makeRoom(c *conn) bool {
	if len(u.messages) >= u.capacity && u.capacity < maxUnacked &&
		c.reserve(unackedStep*unackedBytes, "unacknowledged messages") == nil {
		u.capacity += unackedStep
	}

	return len(u.messages) < min(u.capacity, maxUnacked)
}

func (u *unacked) has(id messageID) bool {
	_, ok := u.messages[id]
	return ok
}

func (u *unacked) put(id messageID, m unackedMessage) {
	u.remove(id)
	u.messages[id] = m
	if m.nacked {
		u.nacked++
	}

	u.schedule(m.redeliverAt)
}

func (u *unacked) remove(id messageID) {
	if u.messages[id].nacked {
		u.nacked--
	}

	delete(u.messages, id)
}

func (u *unacked) schedule(at time.Time) {
	if !at.IsZero() && (u.due.IsZero() || at.Before(u.due)) {
		u.due = at
		u.timer.Reset(max(time.Until(at), redeliveryTick))
	}
}

// entryID identifies an entry of a partitioned topic.
type entryID struct {
	partition int32
	position  edge.Position
}

// takeDue is called when the timer has fired. It returns the entries to redeliver, by partition, and
// forgets all their messages. With rewind, it forgets all messages of those partitions.
func (u *unacked) takeDue(rewind bool) map[int32][]edge.Position {
	now := time.Now()
	entries := map[entryID]bool{}
	due := map[int32][]edge.Position{}
	for id, m := range u.messages {
		e := (entryID{id.partition, id.position})
		if !m.redeliverAt.IsZero() && !m.redeliverAt.After(now) && !entries[e] {
			entries[e] = true
			due[id.partition] = append(due[id.partition], id.position)
		}
	}

	u.due = time.Time{}
	for id, m := range u.messages {
		if entries[entryID{id.partition, id.position}] || (rewind && due[id.partition] != nil) {
			u.remove(id)
		} else {
			u.schedule(m.redeliverAt)
		}
	}

	return due
}
