// Package local provides helpers for the uplink's role as a client of the local broker.
package local
