// Package proxy is a Pulsar proxy that records all frames and can inject faults.
//
// It keeps clients on itself by setting proxy_through_service_url in lookup responses. A client
// then names the topic's broker in its next CONNECT, and the proxy dials that broker if it has seen
// it in such a response. Unlike the broker's tap, the proxy waits for the reader of its records.
package proxy
