// Package inproc lets code inside the broker's process act as a Pulsar client without a
// connection. The uplink uses it for dead letters and downlinks, and front ends for what their
// clients publish. It checks no permission. [PublishOnce] is the shortest way to store a payload.
//
// The core stores entries as opaque bytes, together with an [edge.EntryMetadata] that the publisher supplies.
// [NewMessage] derives that value from the Pulsar metadata of an entry, so an entry is described the same way on every
// path. A [Producer] publishes such messages, and an [Inbox] queues the entries that the core delivers to a consumer.
package inproc
