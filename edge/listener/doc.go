// Package listener protects the broker's front ends from connections that have not authenticated.
//
// [Admission] limits such connections and shares the slots fairly among hosts, so that one host
// cannot lock out the others. [NewTLS] wraps a net.Listener in TLS with a bounded number of
// concurrent handshakes and certificates that can be replaced at run time. [LogLimiter] keeps
// clients that retry in a loop from flooding the log.
//
// [ExplainVerifyError] and [ExplainValidity] turn certificate errors into advice. They include the
// system time, because a wrong clock is a common cause on devices without a real-time clock.
package listener
