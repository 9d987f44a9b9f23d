// Package soak tests the wayside binary under sustained and hostile load: memory limits, connection
// floods, clock steps, idle cost and the Prometheus configuration. Start it with the run script in
// this directory.
package soak
