// Package flow decides how much the uplink may send, and how long it waits.
//
//   - [AdaptiveWindow] grows a send window while the round-trip time stays near its minimum, and
//     shrinks it when queues build up.
//   - [SharedWindow] bounds the bytes that all topics have in flight together, and lets them take turns.
//   - [Watchdog] computes when a receipt is overdue.
//   - [Backoff] and [ReconnectLimiter] space out retries.
//
// The types do no I/O and read no clock: the caller passes the time. Only SharedWindow is safe for
// concurrent use.
package flow
