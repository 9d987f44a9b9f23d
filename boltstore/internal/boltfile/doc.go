// Package boltfile reads bbolt files with pread instead of a memory map, and guards the use of
// bbolt itself against corrupt pages.
//
// bbolt trusts its pages: a corrupt or unreadable one causes a panic or a signal. A [File] verifies
// each page that it reads, skips those that are invalid, and bounds every traversal. It also uses
// no address space, which matters on 32-bit machines. The store reads volumes and corrupt files
// this way.
//
// A bbolt file has two meta pages, each of which describes a state of the file: the last
// transaction and the one before it. [CheckState] verifies the page structure of a state before
// [OpenWritable] hands the file to bbolt. [CatchFaults] turns later panics and faults into errors.
package boltfile
