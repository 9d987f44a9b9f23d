// Package rangeset provides compact sets of entry positions.
//
// A [Set] stores adjacent positions of a ledger as one range, so its size depends on the number of
// ranges and not on the number of entries. Cursors use it for individually acknowledged entries,
// and dispatchers for entries that await redelivery.
//
// A [BlockList] is the sorted list underneath. It splits its elements into small blocks, so that
// an insertion in the middle costs the same with ten elements as with 200,000.
//
// Neither type is safe for concurrent use.
package rangeset
