// Package manage implements the commands that administer the topics, subscriptions, namespaces and
// permissions of a running broker. It calls Pulsar's admin API and formats the results.
//
// A [Broker] looks names up before it uses them, so that a wrong name gets a suggestion. Its
// destructive methods take a [Confirm] function, which they call with the number of messages that
// would be discarded. These numbers are a snapshot: clients can publish while the user decides.
//
// All errors are of type *exit.Error. The exported structs are the output of --json.
package manage
