// Package identity makes sure that no message position and no incarnation ID is used twice, even
// after files are lost or a data directory is copied.
//
// An [Allocator] hands out ledger IDs from a lease that is recorded in a small file of its own, so
// that it survives the loss of the main file. The same file holds a fingerprint of the directory:
// the file's creation time and the ID of the storage device. A changed fingerprint reveals a copy,
// which continues at a random distance above the original's IDs.
//
// An incarnation ID identifies one life of a topic. Renewing it keeps its upper half, the lineage,
// so that a restored topic can be told from one that was deleted and created again.
package identity
