// Package daemon assembles a broker from its components and manages its lifetime.
//
// # Startup
//
// [Run] starts the components from the inside out:
//
//  1. Check the data directory, bind the listeners and read the credential files. Nothing has been
//     written so far.
//  2. Set the memory limit, open the store and resolve the edge ID.
//  3. Create the uplink and the rules, open the broker, and start them. They are created first
//     because the broker asks them which subscriptions a new topic needs.
//  4. Open the history, start the health monitor and the front ends, and notify systemd. The
//     monitor also samples the history. MQTT is the first front end, so that the wills of a
//     previous run precede every new message.
//
// A new front end is started in startFrontEnds.
//
// # Shutdown
//
// Each step pushes its stop function on a stack. Shutdown, and the rollback of a failed start, run
// the stack in reverse under one deadline; a second signal aborts it. Aborting loses no acknowledged
// message, because the store syncs before it acknowledges. A failed first start removes the data
// directory that it created.
//
// # Reload
//
// SIGHUP and the admin API both reload the configuration on the goroutine that called Run, which is
// the only one that modifies it. An invalid configuration changes nothing. The start, a reload and a
// preview all report what an edit does to stored state through server.effects. [Check] finds what the
// start would refuse on this machine.
//
// # Endpoints and metrics
//
// The daemon supplies the parts of the admin API that involve more than the broker: uplink control,
// MQTT sessions, backups, health, and the metrics of the uplink, the rules, MQTT, Kafka, the disk
// and the TLS certificate.
package daemon
