package broker

import (
	"time"

	"wayside/edge/topic"
)

// Sweep does one round of housekeeping, at a time that may lie ahead.
func (b *Broker) Sweep(ahead time.Duration) { b.sweep(time.Now().Add(ahead)) }

// ClearCache lets what is kept for readers of the tail go: the next read asks the ledger.
func (b *Broker) ClearCache() { b.env.ClearCache() }

// KeysAtOnce is the capacity of a compaction's key table.
const KeysAtOnce = topic.KeysAtOnce
