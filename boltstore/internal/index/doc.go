// Package index holds the store's in-memory index of all topics, and the read path that is built on
// it.
//
// A [Table] holds a [Topic] for every topic, open or not, and the state that is only in the
// journal: a [DirtyState] with cursors, producers and closed ledgers, and a [JournalRef] for each
// block. [Table.Replay] rebuilds both from the journal. There is no per-entry state, so memory does
// not grow with the backlog.
//
// A [Reader] reads one topic through an immutable [View], which locates each durable entry in a
// volume, in the main file or in the journal. A read restarts if its entries have moved.
//
// The package changes no file. One goroutine, the store's committer, changes the table while it
// holds Table.Mu, and may read it without the lock. Other goroutines hold the lock for reading.
package index
