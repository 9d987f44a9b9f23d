// Package doctor diagnoses an installation: the data directory and its fsync latency, the stored
// data, resource limits, the clock, listeners, credentials, the connection to the cloud, and the
// cloud's retention and deduplication policies.
//
// [Run] reports each result as a [Finding] with a [Severity] and, where possible, advice. It can run
// next to a broker. Apart from a temporary file for measuring fsync, it modifies no data.
package doctor
