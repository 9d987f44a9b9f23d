// Package websocket compares Wayside's WebSocket API with that of Apache Pulsar. Start its tests with
// the run script.
package websocket
