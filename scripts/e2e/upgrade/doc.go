// Package upgrade checks that the built broker opens the data directories of earlier builds with nothing lost or
// repeated.
//
// Each archive in testdata is named after the commit that wrote it. It holds the directory of a gateway that was killed
// during a cloud outage, and that of the second Wayside that was its cloud. Every consumer has a backlog: a route, a
// Pulsar subscription, MQTT sessions, a shared subscription and a Kafka group. "run record COMMIT" adds an archive.
package upgrade
