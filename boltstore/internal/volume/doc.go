// Package volume gives access to the store's bbolt files and to the blocks in them.
//
// A [File] is either the main file, which is open through bbolt, or a read-only volume, which is
// opened on demand and read with package boltfile. A file changes from the first role to the second
// when it is rotated. A [Set] holds the files by number and limits how many volumes are open.
//
// A [BlockIter] iterates over the blocks of one ledger. If a corrupt page of a volume cuts intact
// blocks off from the tree, [EachBlock] finds these orphans by scanning the file, and attributes
// them to ledgers by their checksums.
package volume
