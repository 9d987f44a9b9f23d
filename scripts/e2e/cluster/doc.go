// Package cluster tests the built broker against an Apache Pulsar cluster behind a Pulsar proxy. Start the tests with
// the run script in this directory. They share one cluster and break it, so they do not run in parallel.
package cluster
