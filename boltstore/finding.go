package boltstore

import "strings"

// Finding is something that is not as it should be in a data directory.
type Finding struct {
	Problem string // happened
	Subject string // which thing
	Advice  string // what to do
	// Repairable says that salvaging does something about it: a start would do the same.
	Repairable bool
	// Note says that nothing is damaged.
	Note bool
}

// String is the finding as one line.
func (f Finding) String() string { return strings.Join([]string{f.Problem, f.Subject, f.Advice}, ": ") }

const (
	adviceRepair  = "run wayside store repair, or start the broker, which does the same"
	adviceNothing = "nothing to do, what cannot be read is lost and the rest is served"
	adviceSkipped = "nothing to do, they are lost and subscriptions skip them"
)
