// Package topic implements messaging on one loaded topic: publishing, subscribing, delivery and
// acknowledgement. Package broker creates and unloads topics, and gives them an [Env].
//
// # Publishing
//
// [Topic.AddProducer] returns a [Producer]. [Producer.Publish] checks a message, deduplicates it and
// appends it to the log in one step under the topic's lock, which fixes the order of entries. It never
// blocks. When the entry is durable, the store's goroutine caches it, wakes the subscriptions and
// calls the producer's callback. Receipts and errors are always reported in publish order. A failed
// append disconnects all producers, so that no later message can overtake it.
//
// # Delivery
//
// [Topic.Subscribe] adds a [Consumer] to a [Subscription]. Each subscription has a read loop, which has
// a goroutine only while there is work. A step of the loop asks the subscription's dispatcher what to
// read, fetches those entries from the cache or the log without holding a lock, and offers them to
// the dispatcher. The dispatcher chooses consumers by subscription type and permits.
//
// [Topic.Index] reads by message index instead, for clients that keep their own position. They can
// record it in a subscription as a [Bookmark].
//
// # Acknowledgement
//
// [Consumer.Ack] moves the subscription's cursor in memory and marks it dirty in the store. If the
// caller asks for confirmation, it gets it after the commit.
//
// # Retention
//
// [Retention] applies the TTL and the backlog quotas, and trims acknowledged ledgers. The broker's own
// subscriptions, such as the uplink's, can be exempt from expiry. Entries that are dropped from
// them are recorded as gaps; see [edge.SystemSubscription]. Whether a full store refuses a message
// depends on the topic's [Demand]. A subscription whose owner was removed from the configuration keeps
// its backlog and collects nothing new; see [SubscriptionSet.Suspend].
//
// A non-persistent topic is the same code on a log that stores nothing.
//
// # Concurrency
//
//   - The lock order is: the broker's registry, Topic.mu, Subscription.mu, then leaf locks, which
//     include those of the catalog, the store and the front ends. No goroutine holds the locks of two
//     subscriptions. A method whose name ends in Locked needs its owner's lock.
//   - No goroutine waits for the store while it holds a lock. A subscription that is being created or
//     reset is fenced instead, and other callers wait until the fence is lifted.
//   - The store's callbacks run on its goroutine. They may take locks briefly, but never block.
//   - A closed subscription is never saved again, so a deleted cursor cannot reappear.
//   - [Topic.Close] waits for the read loops and for a running compaction.
package topic
