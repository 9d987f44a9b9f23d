// Package tty writes to terminals: escaped text, tables and a progress bar.
//
// Topic names, subscription names and payloads come from clients and may contain terminal escape
// sequences. The command therefore wraps both output streams in an [EscapingWriter]. A [Progress]
// needs control sequences, so it writes to the underlying stream and escapes its text itself.
package tty
