// Package remote connects to the cloud. It is the only part of the uplink that imports the official
// Pulsar client, and holds all workarounds for it.
//
// A [Pool] is shared by all topics. It owns one official client, which it replaces when its
// connection stops answering, and fails over between the hosts of the service URL. Its
// [CircuitBreaker] lets one caller at a time retry while the cloud is unreachable, and its
// [Gate] spreads the requests of a reconnect over time.
//
// A [Producer] is one producer of the official client. It never reconnects or resends: it ends
// with its connection or its first failure, and the caller decides what to send again. It
// sends one [Frame] at a time, and waits for its receipt. [Classify] tells the caller whether an error concerns the
// link, the credentials, the topic or one message.
//
// Connects and requests have an adaptiveTimeout. A send has a sendWatch instead, which reads the state of its socket.
// The official client sends no PINGs while the cloud does, so a socketWatch notices a dead link between sends.
//
// A [Conn] speaks the protocol with package wire instead. It serves wherever the official client
// is unsafe or hides the cause of an error: the preflight handshake, downlinks, and reading back
// a cloud topic. An [EntryReader] reads entries from it within the broker's memory limit.
//
// All connections of a pool share their TLS sessions; see sessionCache.
//
// With a [Proxy], a Conn dials through an HTTP CONNECT tunnel. The official client cannot, so it
// connects to a relay on a loopback port, which does. The relay also serves a path that drops large packets.
//
// Some workarounds access private fields of the client (see privateField). docs/internals/architecture.md
// lists them and the undocumented behavior that the package relies on, with the tests that check each.
package remote
