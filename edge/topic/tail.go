package topic

import (
	"sync"

	"wayside/edge"
	"wayside/edge/txn"
)

// logTail tracks the end of a topic's log as readers see it.
type logTail struct {
	topic *Topic

	lastMu    sync.Mutex    // leaf; guards the fields below
	published int64         // publish time of the last entry, in Unix milliseconds
	last      txn.EntryInfo // the last durable entry that is not a marker
	// arrived is where readers stop. Entries after it may be durable, but are not in the entry cache yet.
	arrived edge.Position
}
