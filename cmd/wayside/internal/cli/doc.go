// Package cli implements the commands of the wayside program.
//
// An [App] holds what a command needs from its process: the standard streams, the environment and
// signals. The package uses no process state of its own, so tests run several commands and brokers
// side by side. Each top-level command is in the file of its name.
//
// Commands reach a broker in one of three ways: through the admin API (status, top, reload, clock,
// uplink, topics and others), through the Pulsar protocol (produce, consume, demo), or by opening
// the data directory of a stopped broker (store). The serve command runs one, using package daemon.
//
// Commands return errors of type *exit.Error, which determine the exit code. Both output streams
// escape control characters, because they show names and payloads that clients choose.
//
// docs/reference/cli.md and the manual pages are generated from the help texts. Run scripts/dev/gen after
// changing one.
package cli
