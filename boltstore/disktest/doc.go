// Package disktest simulates power cuts for tests.
//
// Run a program with [Strace] and read the recording with [Parse]. Replay a prefix of the events on a
// [Disk], and [Disk.Cut] produces a directory that a power cut at that moment could have left. The
// program's output in the same prefix shows what it had acknowledged by then.
package disktest
