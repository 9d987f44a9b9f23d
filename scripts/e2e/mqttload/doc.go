// Package mqttload tests the MQTT front end of the built broker under load: through kills, link
// cuts, write errors and simulated power cuts, and within the memory limit. It also tests rules
// through kills, with MQTT and Pulsar publishers. Each fault occurs with and without a commit delay.
//
// The run script in this directory starts the TestBuilt tests. The TestCloud tests need Pulsar, and
// scripts/e2e/uplink/run starts them.
package mqttload
