// Package activity remembers what topics have received recently: the messages per minute, and for each
// message key its last value, rate and usual interval. From these it finds the keys that have fallen
// silent, even after their messages were deleted. Nothing is saved to disk.
//
// A [Tracker] sees each entry once, when it is stored. The keys of a topic that stores MQTT messages are
// MQTT topic names, which the MQTT router reports instead, whether it stores the message or not.
// The cost is bounded in two ways:
//
//   - Memory: it holds at most [MaxTopics] topics, and keys within a limit in bytes. At that limit it evicts
//     the least recently used keys that have no usual interval, from the topic that has the most of them.
//   - CPU: beyond a budget per second it only counts stored entries, without looking at their keys. It then
//     reports no further key of that topic as silent, because it may have missed the key's messages.
package activity
