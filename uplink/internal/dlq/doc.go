// Package dlq stores and manages dead letters: messages that a route or a downlink can never deliver.
//
// A dead letter is an ordinary message on a local topic, wayside.dlq by default. Properties that
// start with [PropertyPrefix] say where it came from, where it was to go, and why it failed. A
// system subscription retains it until an operator retries or drops it.
//
// A [Writer] stores dead letters with deduplication, so that a crash does not store one twice.
// A [Queue] lists, retries and drops them. Each retry has its own producer name, so the destination
// drops a repeated retry, and retries may happen in any order.
package dlq
