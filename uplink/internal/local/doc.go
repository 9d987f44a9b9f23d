// Package local holds what the uplink needs to act as a client of the local broker.
package local
