// Package binding decides which stored cursor forwards a local topic to which cloud topic, so that
// routes can be edited without a duplicate or a loss.
//
// A cursor is the subscription wayside.uplink.ID. The ID is
// the name of the route that created it. It stays in the producer names, and has no other meaning.
// The cursor's attachment says which target it serves. After an edit, a label in its properties does.
//
// For each topic, every target that the routes want gets the first of these:
//
//  1. The cursor that serves that target.
//  2. A cursor that has lost its target, preferably one of a route with the same name. It continues at
//     its position, and records how far its former target may have got.
//  3. A new cursor. It starts at the earliest message, or after such a record.
//
// Every other cursor is suspended: it keeps its backlog and collects nothing new, until a route wants
// its target again or [Set.Delete] deletes it. Each decision depends only on the stored cursors and the
// current routes, so a start completes an edit that a crash has interrupted.
//
// An MQTT route also sends the backlog of a suspended cursor for its target on its source, which a route with From has
// left. The queue of an MQTT route has one cursor. That is never suspended, because the queue only gets what a route
// has selected.
//
// A [Set] applies these decisions, and [Preview] describes them.
package binding
