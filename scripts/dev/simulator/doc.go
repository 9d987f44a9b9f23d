// Command simulator is the program behind make run. scripts/dev/playground builds it and chooses its addresses.
//
// It runs a broker, publishes the readings of simulated sensors to it, and counts them as they arrive in the cloud,
// which is a second broker or a real Pulsar. The broker reaches the cloud through an HTTP proxy in this process, so
// the link can be cut without privileges, whatever addresses the cloud advertises.
package main
