// Package backup reads a consistent set of store files, and makes a data directory of them.
//
// The caller adds the main file, the journal and the volumes to a [Backup] as they were after one
// commit, and calls [Backup.Write]. [Restore] writes those files to a directory. A restored store gets
// ledger IDs of its own, and its topics get new incarnation IDs when it is first opened.
package backup
