// Package shard decides which of a topic's parallel senders forwards each message.
//
// A topic is sent by several shards when its cloud topic is partitioned, or when a live-first route
// sends new messages beside a backlog. A shard's [ID] is a lane and a partition. Each shard has
// its own subscription, plan and producer name, and skips the messages of the others.
//
// A [Layout] is a list of [Range] values over the topic's message indexes. A range names a lane and
// a number of partitions, among which its messages are divided by key. An [Assignment] holds the
// current layout and changes it in steps: TryLock, Stage, save the result of Encode, ApplyStaged,
// Unlock.
//
// The invariant is that a message never changes its shard once it may have been sent, because the
// cloud would not recognize it under another producer name. So a new range starts after every
// index that was resolved, and is durable before its first message is sent.
package shard
