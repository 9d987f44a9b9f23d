// Package vfs holds the store's file system helpers: directory locks, syncs, space allocation and
// the handling of read errors.
//
// An SD card that is resetting fails reads just like one with a bad sector, but data that is
// declared corrupt is skipped permanently. A [ReadRetrier] distinguishes the two. It reports a
// failed read as [ErrTransientRead] until the same file has kept failing while the device answered
// other reads.
package vfs
