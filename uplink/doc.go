// Package uplink stores and forwards: it brings local topics to a cloud Pulsar with
// the official client, every message once and in order where the cloud deduplicates.
//
// # The way through
//
// An [Uplink] is made of [Options] by [New], gives the broker the names of its
// subscriptions by Reserved, and starts. Its watch compares the topics that exist with
// the routes and makes a forwarder for each that matches. A forwarder is an ordinary
// exclusive consumer of a durable subscription: entries come to its inbox, as many as
// its window has room for, and are opened into messages, each with its topic-wide
// index. The planner decides what leaves next and how; the session, one producer of
// the official client, takes it; receipts come back to the inbox. What is settled
// leaves the window at its head, moves the cursor, and makes room for more. What the
// cloud will never take is parked on a local topic with its reason.
//
// # What makes it exactly once
//
// The cloud drops what it has seen by producer name and sequence id. The name is made
// of everything that could make equal ids mean other messages (identity.go), the id is
// the index. A batch is known to the cloud by its first id only, so its bounds are
// written into the cursor's plan and synced before it leaves (plan.go, planner.go,
// batching.go, progress.go); after a restart it goes again with the same bounds. The
// planner is pure: model_test.go runs it against a model of the client and of the cloud
// through crashes at every point.
//
// A session is one producer of the official client. It ends with its connection or its first
// failure, and a new session resends the unconfirmed messages by the same plan.
//
// # Refused sends
//
// The cloud can refuse one send and store the next, so a duplicate receipt does not prove that a
// message is stored. A message is settled by its own receipt, by a duplicate receipt for the very
// send that the cloud reports as its highest, or by being found in the cloud topic. recovery.go
// decides when the topic must be read back, and readback.go evaluates it. The same read-back serves
// when the cloud has forgotten the producer, and when a copy of the store may have sent the
// backlog. senderror.go recovers the errors that the official client does not pass on.
//
// # Message fidelity
//
// Entries are decoded in steps (decode.go). What they decompress to is charged to the uplink's
// memory pool, or waits for its turn to exceed it (oversized.go). A field that the official client
// cannot send is marked on the message and counted (alteration.go). Encrypted and large compressed
// messages need a producer with other settings (encoding.go, precompress.go). Chunked messages are assembled
// (chunks.go). A message that cannot be sent at all, or whose schema the cloud refuses
// (schemarefusal.go), is dead-lettered. docs/uplink.md has the full table.
//
// What is parked stays until a person has looked (parked.go): it is sent again by a producer
// of its own (parkedretry.go), or dropped. A route that is no more keeps its cursors until it is
// forgotten (former.go).
//
// # What is missing
//
// Quotas, people and damage may take messages before they were sent. The core notes them as
// gaps in the cursor, in the commit that drops them (package edge, gap.go), less what the
// forwarder had and brings. Of each the cloud is told by a record (gaps.go) on a topic of its
// own, under a producer name of its own with the last index as sequence.
//
// # Side by side
//
// A topic may go in several strands (spread.go): one for each partition of the target, and
// one for each lane, where new messages go first. Each is a forwarder with a subscription,
// plan and producer name of its own, and leaves out what is another's. Which index goes
// which way is a list of ranges among the store's values, synced before the first message of
// a range leaves, and never changed for what may have.
//
// # Downlinks
//
// A [Downlink] does not use the official client, which parses and decompresses on its own
// goroutines where a malformed entry would crash the process. It speaks the protocol with
// package wire: brokerconn.go is one connection, lookup.go finds the brokers, and
// downconsumer.go is the exclusive subscription to all partitions. A reader takes memory from
// the budget before it reads an entry, so TCP backpressure bounds memory.
//
// The puller (puller.go) verifies each entry (cloudentry.go), maps its schema version
// (downschema.go) and stores it with its payload unchanged (ingest.go). It splits a batch, or
// cuts a message into chunks, only if the local topic cannot take it whole. An invalid entry
// becomes the payload of a dead letter. The cloud gets the acknowledgement after the commit.
//
// The local topic's deduplication makes delivery exactly once. The producer name and sequence
// ID in the stored entry metadata follow from the cloud's message ID alone (origin.go), with
// one name for each cloud ledger, because a message ID does not fit into a sequence ID.
//
// Two rules prevent loops: a forwarder skips entries with [edge.EntryMetadata.Downlink], and a puller
// skips entries whose producer name this device generated (identity.go).
//
// # What it costs
//
// The official client lets nobody in between, so what goes over the wire is read from the
// kernel, for each socket of this process (meter.go). The budget of a month (account.go) takes
// the most that a send may cost off before it leaves, and goes by the kernel's figures
// afterwards. When the tariff's hours or its budget are over, the link is barred (bar.go): what is in
// flight is waited for, and no connection stays.
//
// # Who runs
//
// A forwarder has a goroutine while it has something to do, and none while it is idle.
// Opening a topic, creating and closing producers and parking wait for others, so they
// have goroutines of their own, for which Close waits. The client's goroutines only
// leave events in the inbox, and never wait there.
//
// Open producers, and forwarders that hold entries, are limited by Options.MaxProducers (slots.go).
// Topics that do not fit into limits.memory get no forwarder until there is room (admission.go).
//
// One link is shared by all topics: one client, which is replaced when it has gone
// silent; one gate, which lets a single topic try while the cloud cannot be
// reached; one bound of what is on the way, within which they take turns (flight.go); and
// one compressor (packer.go).
//
// # Who is let in
//
// A connection of our own goes ahead whenever it is in doubt whether the cloud lets us in
// (knock.go): the official client would try again and again, for each topic, and say why to its
// log alone. What fails is told with the dates of certificates and tokens beside the time here
// (trust.go). Files are read again for each connection, by whoever hands the functions of [Auth]
// in; secrets that others repeat are taken out of their texts (credentials.go).
package uplink
