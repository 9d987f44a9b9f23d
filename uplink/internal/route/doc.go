// Package route parses the routes and downlinks of an uplink, and derives the names that follow
// from them: cloud topics, dead letter topics, subscriptions and producer names.
//
// A [Route] is what the user configures, and a [Rule] is its validated form: a pattern that
// matches local topics, and templates for the cloud topic and the dead letter topic. A [Table]
// holds all rules. [Parse] also rejects configurations in which a message would loop.
//
// A route with an MQTT filter matches no topic of a client. [Table.Wants] says what such routes select,
// and [Table.SetCopiers] gives them the queues that hold those messages.
//
// After that, a table is immutable. A reload parses a new one, and asks [Table.Unchanged] which
// forwarders can continue.
package route
