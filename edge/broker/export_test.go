package broker

import "time"

// RunMaintenance does one round of housekeeping, at a time that may lie ahead.
func (b *Broker) RunMaintenance(ahead time.Duration) { b.monitor.runMaintenance(time.Now().Add(ahead)) }

// ClearCache lets what is kept for readers of the tail go: the next read asks the ledger.
func (b *Broker) ClearCache() { b.env.ClearCache() }
