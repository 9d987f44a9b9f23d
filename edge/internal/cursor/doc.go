// Package cursor implements the acknowledgement state of a subscription.
//
// As in Pulsar, a [Cursor] has a mark-delete position, up to which every entry is acknowledged,
// and ranges of individually acknowledged entries above it. It also keeps:
//
//   - an ack set for each partly acknowledged batch: a bit set in which bit i is 1 while
//     message i is unacknowledged;
//   - a redelivery count for each entry that was negatively acknowledged;
//   - for the uplink, an opaque attachment and a [GapList] of messages that were dropped
//     before they were forwarded.
//
// A cursor does no I/O and has no lock. Its methods take the topic's current [edge.LedgerList] to
// learn which positions exist, and [Cursor.State] returns the snapshot that the store saves.
package cursor
