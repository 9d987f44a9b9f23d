// Package format defines what the store writes: the names of files and buckets, and the encoding of
// every value and journal payload. docs/internals/on-disk-format.md describes the result. Any incompatible
// change needs a new [Version].
//
// Every value ends in a CRC-32C. The checksum of a value that belongs to a topic also covers the
// topic and the key ([KeyCRC]), and that of a block covers its position ([PositionCRC]). A stale or
// misplaced page is therefore detected like any other corruption. Decoders accept arbitrary input
// and return [edge.ErrCorrupt] if it is invalid.
//
// The functions that read buckets are generic over [BucketReader]. The running store calls them
// with bbolt buckets, and the offline tools with those of package boltfile.
package format
