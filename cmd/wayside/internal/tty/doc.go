// Package tty writes to terminals: escaped text, tables, a progress bar and a full-screen view.
//
// Topic names, subscription names and payloads come from clients and may contain terminal escape
// sequences. The command therefore wraps both output streams in an [EscapingWriter]. [Screen] and
// [Progress] need control sequences, so they write to the underlying stream, and the text that they
// show must pass through [Escape].
//
// When the output is not a terminal, a Screen prints each frame in turn and a Progress prints nothing.
package tty
