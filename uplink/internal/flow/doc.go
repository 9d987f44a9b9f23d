// Package flow implements the uplink's flow control, timeouts and backoff.
//
//   - [AdaptiveWindow] grows a send window while the round-trip time stays near its minimum, and
//     shrinks it when queues build up.
//   - [SharedWindow] bounds the bytes that all topics have in flight together by the link's delivery
//     rate, and schedules them by priority and in turn.
//   - [Watchdog] computes when a receipt is overdue.
//   - [Backoff] and [ReconnectLimiter] space out retries.
//
// The types do no I/O and read no clock: the caller passes the time. Only SharedWindow is safe for
// concurrent use.
package flow
