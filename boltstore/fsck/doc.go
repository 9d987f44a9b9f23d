// Package fsck reads the data directory of a stopped store without changing it.
//
// [Inspect] loads the main file and replays the journal in memory, as the store does at startup. It
// does not map any file, so a corrupt page cannot crash it. The resulting [Inspection] can
// summarize the directory, verify every checksum in it, or copy it to a backup. Problems are
// reported as [Finding] values with advice; boltstore.Repair fixes those that are marked
// repairable.
package fsck
