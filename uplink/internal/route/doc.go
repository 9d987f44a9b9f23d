// Package route parses the routes and downlinks of an uplink, and derives the names that follow
// from them: cloud topics, dead letter topics, subscriptions and producer names.
//
// A [Route] is what the user configures, and a [Rule] is its validated form: a pattern that
// matches local topics, and templates for the cloud topic and the dead letter topic. A [Table]
// holds all rules. [Parse] also rejects configurations in which a message would loop.
//
// A table is immutable. A reload parses a new one and compares the two with [Table.Diff].
package route
