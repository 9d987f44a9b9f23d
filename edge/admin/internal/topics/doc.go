// Package topics implements the endpoints of Pulsar's admin API that act on the contents of a
// topic: creation and deletion, partitions, subscriptions, messages, statistics, lookup and
// transactions. Policies and schemas are in package tenancy.
//
// Paths, JSON fields, statuses and most error texts are those of Apache Pulsar 4.0.7, including
// its spelling mistakes, because clients match on them. A request for a partitioned topic applies
// to each partition in order and stops at the first failure. A request that names a message ID
// or a message count is rejected with 405 for such a topic.
package topics
