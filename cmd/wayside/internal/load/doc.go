// Package load copies readings and gap records from a hub or from Pulsar into PostgreSQL, and reports on those tables.
//
// [Run] keeps these invariants:
//
//  1. An entry is acknowledged only after the commit of its rows, and a chunk only with its whole message. The
//     primary key discards repeats, and the column input those of the results of rules.
//  2. The same transaction saves the position of each partition. It fails if the database has another position than
//     the last commit left, as after a restore.
//  3. A subscription that is ahead of the database is moved back. If the cloud has deleted entries in between, a row in
//     gaps is committed first. If no retained entry can show this, the next reading of each queue is checked, also if
//     it arrives in a later run. A gap that such a check finds is listed only while no gap records explain it.
//  4. A subscription is never moved forward, because a restored hub can reuse message IDs.
//  5. Memory holds one entry, one batch of rows and the chunks of incomplete messages, each with a limit in bytes.
//
// The columns id and hash equal those that docs/samples/loader.py computes, so either can continue a table.
package load
