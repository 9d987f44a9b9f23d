// Package mqtt is the front end for MQTT 3.1, 3.1.1 and 5.0, as the OASIS standards define them.
// Numbers such as MQTT-3.1.4-3 refer to the normative statements of version 5.0.
//
// # Logs and routers
//
// A PUBLISH becomes an entry in an ordinary topic, its log, with the MQTT topic name as the key.
// PUBACK and PUBREC follow the sync. Each log has a router, which consumes it through a system
// subscription and hands every message to the matching sessions. Messages of Pulsar producers and
// downlinks reach MQTT subscribers the same way.
//
// If the queue of an uplink route is at a quota, only the publishes that the route selects are held or refused.
//
// A QoS 0 message is stored too, but is routed from memory. The router skips its entry later. It overtakes
// the publishes that wait for their sync, unless one has its client or its topic name. It also stays behind the
// entries of other producers, such as rules, that have its topic name.
//
// A mapping can exclude QoS 0 messages from storage. Such an unstored message is in no log and no queue: it
// waits in the outbox for the queued messages that precede it, or is dropped. As a retained message, it is a
// deferred value of the table. A message that clears a retained one is always stored, so that a replay
// cannot bring the old value back.
//
// # Sessions and queues
//
// A session has an outbox in memory and, if needed, a queue. The queue takes the QoS 1 and 2 deliveries
// of a persistent session, whatever does not fit into the outbox, and all deliveries while it has unsent
// ones. The outbox therefore precedes the queue. A shared subscription has one queue for all its
// members.
//
// All queues share one hidden log, in which a message has a sequence number. The subscriptions with one
// filter share a feed, and a link puts a range of a feed into a queue. The messages that match the same
// feeds form an audience, which lists them in memory. A queue is a cursor that merges the audiences of its
// links, so it reads only its own messages, and routing never visits an absent session.
//
// A message is live until all its queues have passed it. At the limit of their space, the oldest messages
// that only the largest queues need are evicted. A compaction moves old live messages to the end of the
// log, so that the dead ones behind them can be trimmed.
//
// A message on its way into that log is a copy. The queues are congested while too many copies are not
// durable yet, and routing then waits. They are stalled while the store refuses copies. Stored messages
// then wait in their logs, and QoS 0 messages overtake them. A connected client that keeps up gets a QoS 0 or 1
// delivery before its copy is durable; early.go has the rules.
//
// # Recovery
//
// Sessions, subscriptions, wills and inbound QoS 2 packet IDs are in one table, and retained
// messages in another. A router acknowledges its entries only at a checkpoint, when their copies
// in queues and their effects on both tables are durable. After a crash it replays the rest, which
// is harmless because:
//
//   - A copy has a sequence ID that is derived from its source, so the queues recognize it.
//   - A subscription records the position in each log after which it applies.
//   - An entry's annotation names the QoS 2 packet ID or the will that it came from. Storing the
//     entry thus also records the packet ID or retires the will, in the same commit.
//   - A queued QoS 2 message is sent only when the queue's cursor has recorded its packet ID, and its
//     PUBREL only when the cursor has recorded the PUBREC.
//
// The audiences are saved now and then. A start matches the newer copies against the feeds again.
//
// If the logs or mappings have changed, or MQTT is disabled, the replay first runs with the former ones.
//
// # Ownership
//
// A session belongs to the role that created it. It ends when that user is deleted, or, if it is persistent, when
// the role has no grant left. A will is authorized at CONNECT and again when it is published.
//
// # Concurrency
//
// Server.mu guards all sessions, connections, queues and logs. It ranks above the locks of the
// core, and is never held while waiting for a socket or the disk. A method whose name ends in Locked
// needs it. The store's callbacks do not wait for it: they are handed off through Server.callbacks.
//
// A connection has a reader goroutine, and a goroutine for its connWriter while there is something to write.
// The two share a socket, a connState and a listing, none of which refers to the connection.
// Each log has a router and a goroutine that reconnects it to its topic. One loader reads queues and
// retained messages for all sessions. Maintenance and checkpoints have a goroutine each.
package mqtt
