// Package exit defines the exit codes of the wayside command and the errors that carry them.
//
// A user-facing failure is an [Error]. Each of its lines has the form "summary: subject: advice":
//
//	wayside: invalid usage: --from first: expected earliest or latest
//
// Commands return such errors, possibly combined with [errors.Join]. [Print] writes them and
// returns the exit code of the first.
package exit
