// Package mqttload tests the MQTT front end of the built broker under load: through kills, link
// cuts and simulated power cuts, and within the default memory limit.
//
// The run script in this directory starts the TestBuilt tests. The TestCloud test needs Pulsar, and
// scripts/e2e/uplink/run starts it.
package mqttload
