// Package activity remembers what topics have received recently: the messages per minute, and for each
// message key its last value, age and rate. It also ranks publishers by their recent bytes.
//
// A [Tracker] sees each entry once, when it is stored. The keys of a topic that stores MQTT messages are
// MQTT topic names, which the MQTT router reports instead, whether it stores the message or not.
//
// A key that has matched an [Expectation] is a sensor. Only sensors can be silent, and only they survive a restart,
// through [Tracker.Snapshot] and [Tracker.Restore].
//
// The cost is bounded in two ways:
//
//   - Memory: it holds [MaxTopics] topics, [MaxSensors] sensors with their topics, and keys within a limit in bytes.
//     At that limit it evicts the least recently used keys of the topic that has the most.
//   - CPU: beyond a budget per second it only counts stored entries, without looking at their keys. It then
//     reports no further key of that topic as silent, because it may have missed the key's messages.
package activity
