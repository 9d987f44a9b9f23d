// Package activity remembers what topics have received recently: the messages per minute, the last
// value, and for each message key its last value and usual interval. From these it finds the keys
// that have fallen silent, even after their messages were deleted.
//
// A [Tracker] sees each entry once, when it is stored, so its cost is bounded in two ways:
//
//   - Memory: it holds at most [MaxTopics] topics and [MaxKeys] keys in records of a fixed size,
//     about 1.6 MiB in all. It allocates a record on first use and reuses the records of evicted keys.
//   - CPU: beyond a budget per second it only counts entries, without looking at their keys. It then
//     reports no further key of that topic as silent, because it may have missed the key's messages.
//
// Nothing is saved to disk.
package activity
