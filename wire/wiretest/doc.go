// Package wiretest provides utilities for testing Pulsar protocol clients and servers.
//
// A [Peer] is one end of a connection that sends and expects individual frames, valid or not. A
// [Listener] returns Peers that act as the broker. A [Proxy] sits between a client and a server and
// injects network faults while it runs: refused connections, resets, dropped data, stalls and rate
// limits. [ReadGolden] reads frames recorded between official clients and Apache Pulsar.
// [ReservedAddr] keeps a port for a server that starts later, restarts or must be unreachable.
//
// The package returns errors and does not import testing, so programs can use it too. Only Proxy
// starts goroutines, and its Close waits for them.
package wiretest
