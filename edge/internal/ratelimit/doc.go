// Package ratelimit implements the counters behind Pulsar's rate policies.
//
// A [DispatchLimiter] and a [SubscribeLimiter] count in fixed periods, as Pulsar does. A
// [PublishBucket] is a token bucket. The dispatch and publish limits allow overdraft: an entry is
// never split, so it passes if any allowance is left, and the excess is deducted from the future.
//
// The types only count. Callers pass in the time and do the waiting.
package ratelimit
