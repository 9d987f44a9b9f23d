// Package priority names the two values of the uplink's boolean parameters that are called high. They are not in
// package route, because that imports package copier, which needs them too.
package priority

// The priorities of a route, of its queue and of its traffic.
const (
	Normal = false
	High   = true
)
