// Package disktest simulates power cuts, kills and write errors for tests.
//
// Run a program with [Strace] and read the recording with [Parse]. Replay a prefix of the events on a
// [Disk], and [Disk.Cut] produces a directory that a power cut at that moment could have left. The
// program's output in the same prefix shows what it had acknowledged by then.
//
// To combine faults, run the code under test in a process that has called [Intercept]. Its [Host] fails
// system calls, kills the program while the page cache survives, and cuts the power, in any order.
package disktest
