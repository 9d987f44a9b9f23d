// Package txn implements Pulsar transactions (PIP-31) for a single broker. It has three parts:
//
//   - The [Coordinator] begins and ends transactions. It stores one record per transaction that
//     lists the participating topics and subscriptions. The decision to commit or abort is durable
//     before any participant acts on it, and is retried across restarts until all have.
//   - A [Buffer] is one topic's state. It tracks the open transactions, which hold back readers, and
//     the aborted ones, whose entries readers skip.
//   - [PendingAcks] is one subscription's state: the acknowledgements of open transactions.
//
// Buffer and PendingAcks do no I/O and no locking; package topic drives them under its own locks.
// The coordinator reaches topics through [Participants], and never while it holds its lock.
package txn
