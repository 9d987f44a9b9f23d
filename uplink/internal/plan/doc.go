// Package plan decides what a forwarder sends next, so that the cloud stores each message once.
//
// It is a pure state machine, without I/O, goroutines or clocks. The caller adds items to the
// [Planner]'s [Window], calls [Planner.Next], carries out the [Step], and reports the outcome with
// one of the On methods. [Planner.Commit] removes the items that are done.
//
// The cloud deduplicates by producer name and sequence ID, and knows a batch only by its first ID.
// A resent batch must therefore have the same name and the same bounds. The [Plan] records both, as
// a list of segments, and a segment is sent only after the caller has made it durable. A segment is
// either one batch or a range of singles, which are messages sent individually. The end of a range
// of singles is a watermark that is raised ahead of the sends.
//
// A send that ends without a receipt is in doubt. [Recovery] compares it with the highest sequence
// ID that the cloud reports. If that proves nothing, it asks for a read-back: a scan of the end of
// the cloud topic (see [NewScan]).
//
// docs/internals/uplink-algorithm.md explains why this is exactly once. The tests run the planner against a
// model of the client and the cloud, with crashes, lost connections and refused sends.
package plan
