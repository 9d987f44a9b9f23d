// Package priority defines the priority of a route, of its queue and of its traffic. It is not part of package route,
// because packages that route imports need it too.
package priority

// Priority decides which routes go first on the link. Its values are those of a route's setting "priority".
type Priority string

// The values of Priority.
const (
	Normal Priority = "normal"
	// High goes first for the send window and for producers, and is alone in the last 5% of the data cap.
	High Priority = "high"
)

// All returns the priorities, Normal first.
func All() [2]Priority { return [...]Priority{Normal, High} }
