// Package journal is a write-ahead log of opaque records.
//
// The log is a sequence of segment files that are preallocated and recycled, so that an append
// costs one write and one fdatasync and rarely changes file metadata. One goroutine owns a [Log]
// and calls [Log.Append], which returns when the record is durable. Records are numbered by a log
// sequence number (LSN). Other goroutines pin a segment to read it, and [Log.Release] recycles
// segments that are neither needed nor pinned.
//
// # Segments
//
// A segment starts with a header page that holds its number and a random salt. Each record is
// stored in a frame that repeats the salt, so that data from an earlier use of the file is never
// mistaken for a record. The first frame is a link that gives the end of the log in the previous
// segment. Anything after that end, such as the remains of a failed append, is never replayed.
//
// A segment is full when its records or their uncompressed content reach its size. Compression thus saves
// writes but no space, and releasing a segment never takes more space elsewhere than it frees. The exception is
// a segment from a backup, which lacks its unused end.
//
// # Replay
//
// [Open] syncs the newest segment and drops it from the page cache, so that a record of a killed process is
// replayed only if it is on the device. The owner then calls [Log.Replay] and [Log.Start], which
// continues in a new segment.
// Only one append is in progress at a time, so a power cut can tear only the last record. An invalid
// frame that is followed by valid ones is corruption: it is reported as a [Gap]. An
// invalid last frame is reported only if a torn write cannot explain it. A corrupt record whose header is intact, and
// that a later frame or the checkpoint shows to have been synced, is also visited as a damaged [Record].
package journal
