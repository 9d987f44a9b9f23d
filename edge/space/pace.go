package space

import "math"

// Measuring the store costs too much to do for each message. This file says how much may be written in between.

const (
	// The broker enforces the limits at least this often while the quota or the headroom fills.
	checksPerQuota    = 64
	checksPerHeadroom = 16

	// It trims this often while storage.keep_acked fills, unless that is less than minTrimStep.
	trimsPerKeepAcked = 8
	minTrimStep       = 1 << 20

	// maxExpansion is how many times its size a tiny entry takes on the disk.
	maxExpansion = 4
)

// delayedShare is the share of the free capacity that one consumer may fill by delaying its acknowledgements.
var delayedShare = fraction{1, 4}

// Unchecked returns how much may be stored before a message can need a reserve. It is at most 0 in a full store.
func (b *Budget) Unchecked() int64 {
	room := b.aboveHeadroom() / maxExpansion
	if b.Quota > 0 {
		room = min(room, b.Quota-b.BacklogBytes)
	}

	return room
}

// CheckStep returns after how many stored bytes the limits must be enforced again.
func (b *Budget) CheckStep() int64 {
	step := int64(math.MaxInt32)
	if b.Quota > 0 {
		step = b.Quota / checksPerQuota
	}

	if b.Headroom > 0 {
		step = min(step, b.Headroom/checksPerHeadroom)
	}

	return step
}

// TrimStep returns after how many stored bytes acknowledged data must be trimmed to keepAcked again.
func (b *Budget) TrimStep(keepAcked int64) int64 {
	step := max(keepAcked/trimsPerKeepAcked, minTrimStep)
	if b.Headroom > 0 {
		step = min(step, b.slack())
	}

	return step
}

// NearsHeadroom reports whether so little is free that deleting data cannot wait for the next maintenance round.
func (b *Budget) NearsHeadroom() bool { return b.aboveHeadroom() < b.Headroom }

// DelayedAcks returns the backlog up to which one of the broker's own consumers may delay its acknowledgements, to
// form batches or to save writes. Such a backlog neither fills the store nor gets its topic held.
func (b *Budget) DelayedAcks() int64 {
	least := topicShare.of(b.CheckStep())

	switch {
	case b.Full():
		return least
	case b.Capacity == 0:
		return Unlimited
	default:
		return max(delayedShare.of(b.Capacity-b.BacklogBytes), least)
	}
}

// FillingSince reports whether the store is out of space, or the backlog has taken as much room as is left since it
// had the given size. Many delayed backlogs can do that together, although each is below DelayedAcks.
func (b *Budget) FillingSince(backlog int64) bool {
	taken := b.BacklogBytes - backlog
	left := b.Capacity - b.BacklogBytes

	return b.OutOfSpace() || (b.Capacity > 0 && taken >= left)
}
