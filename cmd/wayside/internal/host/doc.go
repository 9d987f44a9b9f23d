// Package host inspects the Linux machine that the broker runs on: the data directory and its
// storage device, the machine's identity, the clock, network addresses and the running binary.
//
// A [DataDir] describes a directory without modifying it, so that a failed start leaves nothing
// behind. Its errors say how to fix the cause.
//
// [ResolveEdgeID] derives the edge ID, which names this gateway to the cloud and is kept in the
// store. A copy of the data directory that starts on another [Machine] gets a new ID, because the
// original may still be running. A storage card that was moved to another machine keeps its ID.
//
// Facts from /proc and /sys are optional: where one is unavailable, the zero value is returned.
package host
