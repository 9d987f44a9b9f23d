// Package api defines the JSON documents that describe and control the uplink: its status,
// its routes and its dead letters.
//
// The uplink fills these types in, the admin listener serves them below [Path], and the command
// line decodes them. The package has no dependencies, so a client can import it without the
// uplink. Unless a field says otherwise, counters start at zero when the process starts, sizes
// are in bytes and rates are in bytes per second.
package api
