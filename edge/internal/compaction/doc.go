// Package compaction implements topic compaction: it keeps the newest message of each key.
//
// The result is a [Ledger], a hidden log in the store that holds copies of the surviving entries up
// to a position called the horizon. A consumer that sets readCompacted reads that ledger up to the
// horizon, and the topic itself after it.
//
// Each loaded topic has a [Compactor], which sees the topic through the [Source] interface. The
// broker's [Service] runs one compaction at a time, so that their memory is needed only once.
//
// # Algorithm
//
// As in Pulsar, a compaction has two phases. The first builds an index of the newest message of
// each key. The second writes a new ledger from the old one and the new entries, leaving out what
// the index supersedes. The index has a fixed size, so a topic with many keys takes several rounds.
//
// # Crash safety
//
// Each topic has two names for its ledger. A round writes to the unused one, and then saves a
// [State] that names it, atomically with the cursor of the compaction subscription. After a crash,
// [Compactor.Load] keeps the newest complete ledger and deletes the other. Damaged copies are
// rebuilt from the topic's entries where those still exist.
package compaction
