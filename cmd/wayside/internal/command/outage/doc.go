// Package outage implements wayside outage-test, which checks that every confirmed message reaches
// the cloud once and in order.
//
// [Run] publishes numbered messages, notes each receipt, and compares them with the messages in
// the cloud topic. The broker under test is either a running gateway, whose power or cable a person
// pulls, or a child process that Run kills and disconnects itself.
//
// The child process calls [ServeChild], which runs an unmodified broker. It takes its whole
// configuration from the parent, so no file or environment variable can direct it to the real data
// directory.
package outage
