package topic

import (
	"testing"

	"wayside/edge"
)

// trimLog records the position of the last Trim.
type trimLog struct {
	edge.Log
	before edge.Position
}

func (l *trimLog) Trim(before edge.Position, _ func(error)) { l.before = before }

// The callers of trim compute its position earlier, when the subscription may still have been suspended.
func TestTrimKeepsTheBacklogOfASubscriptionThatWasJustResumed(t *testing.T) {
	log := &trimLog{}
	resumed := &Subscription{durable: true}
	mark := edge.Position{Ledger: 1, Entry: 4}
	resumed.markDelete.Store(&mark)
	topic := &Topic{log: log}
	topic.subs.snapshot.Store(&[]*Subscription{resumed})
	(&Retention{topic: topic}).trim(edge.Position{Ledger: 3, Entry: 9}, nil)
	if log.before != mark.Next() {
		t.Errorf("trimmed before %v, want %v", log.before, mark.Next())
	}
}
