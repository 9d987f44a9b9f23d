// Package group implements membership in Kafka's classic group protocol as a pure state machine:
// it has no locks, goroutines, I/O or clock. Every method that can change a [Group] takes the
// current time, and first applies the timeouts that have passed.
//
// A rebalance has two phases:
//
//  1. [PreparingRebalance]: every member calls [Group.Join]. When all have done so, or the rebalance
//     timeout has passed, the next generation begins and the leader receives the members' metadata.
//  2. [CompletingRebalance]: every member calls [Group.Sync]. The leader's call carries the
//     assignments, and makes the group [Stable].
//
// Metadata and assignments are opaque, so cooperative rebalancing (KIP-429) is just two rebalances
// in a row. Unlike in Kafka, the first rebalance has no initial delay, and there are no static
// members (KIP-345).
//
// The protocol is described in the Kafka wiki's "Kafka Client-side Assignment Proposal", with the
// additions of KIP-62 (the rebalance timeout), KIP-389 (the size limit) and KIP-394 (member IDs).
package group
