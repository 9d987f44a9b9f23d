// Package backup copies a consistent set of store files into a new data directory.
//
// The caller creates a [Backup], adds the main file, the journal and the volumes as they were after
// one commit, and calls [Backup.Write]. The copy is rate limited and is made under a temporary name,
// so the target is either complete or absent. Files are copied rather than linked, because recovery
// may write to a former volume. A backup gets ledger IDs of its own, and its topics get new
// incarnation IDs when it is first opened.
package backup
