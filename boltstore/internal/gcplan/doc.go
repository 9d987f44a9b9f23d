// Package gcplan decides which stored entries garbage collection may drop.
//
// A [LiveSet] is built from the cursors of a topic. An entry is dead if every cursor has acknowledged
// it. A topic without cursors has no dead entries. The package does no I/O.
package gcplan
