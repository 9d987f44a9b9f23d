// Package wire encodes and decodes the Pulsar binary protocol: frames, commands and entries. It
// starts no goroutines and has no global state. The protocol is described at
// https://pulsar.apache.org/docs/next/developing-binary-protocol/.
//
// A frame holds one protobuf command. SEND and MESSAGE are followed by an entry, which is the unit
// that the broker stores. An entry holds one message or a batch of them:
//
//	frame: totalSize commandSize command [entry]
//	entry: [magic checksum] metadataSize metadata payload
//
// # Reading
//
// A [Reader] reads frames and checks every length before anything is allocated for it. High-volume
// commands are parsed by [ParseSend], [ParseAck], [ParseFlow] and [ParseRedeliver], the first three
// without allocation; all others by [Decode]. [ParseMessage] verifies an entry and parses its
// metadata without touching the payload. A [BatchReader] decompresses the payload and splits it
// into messages.
//
// # Writing
//
// [AppendSendReceipt], [AppendMessage] and [AppendAckResponse] encode the high-volume commands, and
// [AppendCommand] all others. [Build] creates an entry. [Dump] formats a frame for debugging.
//
// # Ownership
//
// Parsed structs refer to their input, which must not be modified while they are in use. The Append
// functions copy their arguments. IDs are unsigned on the wire and signed in this package, so
// 2^64-1 is -1.
package wire
