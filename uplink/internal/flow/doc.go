// Package flow holds the uplink's flow control and retry timing. It does no I/O.
//
// The [Window] limits the bytes that all topics have in flight, and sizes their batches by the time that receipts take.
// [Backoff] spaces out the attempts to connect.
package flow
