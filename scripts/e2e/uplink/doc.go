// Package uplink tests the wayside binary against Apache Pulsar: message fidelity, link faults, kills,
// outages and the drain rate. Start it with the run script in this directory.
package uplink
