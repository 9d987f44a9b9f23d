// Package edge defines the values and interfaces that all parts of the broker share. It has no
// behavior of its own; package broker assembles the core, and package topic implements messaging.
//
// # Data model
//
// The terms are Pulsar's. A topic, named by a [TopicName], has one [Log]. A log is a list of
// ledgers, and a ledger is a sequence of entries. An [Entry] is one message or one batch of
// messages, exactly as the producer encoded it, and its [Position] is a ledger ID and an entry ID.
// The core never parses an entry: the front end describes it in [EntryMetadata].
//
// A subscription is a named reader of a topic. Its durable state, a [CursorState], is the mark-delete
// position, up to which everything is acknowledged, plus the ranges acknowledged after it. If the
// broker drops entries of one of its own subscriptions, it records a [Gap].
//
// # Interfaces
//
// A storage engine implements [Store] and [Log]. Their write methods never block. They take a done
// callback, which runs on the store's goroutine once the change is durable.
//
// A front end implements [Peer] for a connection, [ProducerListener] for a producer and [Receiver]
// for a consumer. It may also supply an [Authenticator] and a [BatchCodec].
//
// # Errors
//
// Every error of the core wraps one of the Err variables of this package. Front ends map them to
// the codes of their protocol with [errors.Is].
package edge
