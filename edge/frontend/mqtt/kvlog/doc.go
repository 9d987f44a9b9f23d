// Package kvlog implements a sorted key-value table on one hidden log of an [edge.Store]. As in
// Bitcask, all keys are in memory, and each points to the log entry that holds its value.
//
//	table, err := kvlog.Open(store, "sessions", kvlog.Options{})
//	...
//	table.Put("pump-7", state)
//	table.Flush(func(err error) { /* durable if err is nil */ })
//
// # Durability
//
// Put and Delete take effect in memory at once. Nothing is written until Flush, which appends one
// record for each changed key, in the order of the keys' last changes. A flush is not atomic: a
// crash may keep only its first records. A record is described in docs/internals/on-disk-format.md.
//
// A value that changes often can be set with [Table.PutDeferred]. Flush skips it until [Table.ReleaseDeferred].
//
// # Compaction
//
// When obsolete records take more space than live ones, and at least 256 KiB, a goroutine closes the
// open ledger, appends copies of the live records in small steps, and trims the closed ledgers as it
// passes them. It copies only durable records, so it never changes what a crash leaves. In a store that
// is short of space, [Table.LimitGarbage] makes it start earlier.
//
// # Failures
//
// After a failed append, all changes that are not durable become pending again, and the next Flush
// retries them. A corrupt record is logged and counted in [Stats]. If a read finds it, its key is
// deleted. If [Open] finds it, its key is unknown and has the state of the record before.
package kvlog
