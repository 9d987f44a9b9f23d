// Package gateway is the whole-gateway test: a randomized test of the built broker with all features on.
//
// A seed selects a configuration and a schedule of steps, which the test logs. It has three parts:
//
//   - Bystanders are well-behaved clients of every protocol, each with its own role, address and topics.
//     They publish numbered messages, receive them, and reconnect now and then. Some topics are routed
//     to a cloud, one passes a rule, and one comes from the cloud through a downlink.
//   - Disturbances are clients that create many, large, slow, abandoned or unauthorized things, and
//     events such as outages, kills, reloads and a full disk. An operator edits routes, downlinks,
//     rules, mappings, listeners and quotas, and restores backups. Several run at the same time.
//   - Invariants are checked throughout, and again after the disturbances have ended.
//
// The invariants are:
//
//  1. Every acknowledged message arrives once and in order, or its loss is counted. Nothing arrives
//     from a client that lacks the permission.
//  2. A bystander is served within seconds. The exceptions are one that adds to a backlog while the
//     store is full, and one that keeps creating stored objects after several roles have filled the
//     memory with theirs. All may wait while another program has filled the disk. Health must
//     then say so.
//  3. The broker starts within seconds, and exits only when the test stops it.
//  4. Anonymous memory stays within limits.memory plus a quarter. All resident memory stays within limits.memory
//     plus 32 MiB, and that quarter if the limit is below the default.
//  5. The bytes written to disk are proportional to what clients send, and the log stays short.
//  6. After the disturbances, the backlog drains and connections close without help.
//  7. No cursor collects messages that nothing will read.
//  8. Health is never bad for more than a minute without a present cause.
//
// To teach the test a feature, add it to the configuration in edits_test.go with the ways to edit it, give
// it a bystander if it carries messages, and add what a client can do to it to disturbances_test.go.
package gateway
