// Package tail reads several topics at once through the Pulsar protocol, for wayside consume.
//
// A [Selection] holds the topics, topic patterns and MQTT topic filters of the command line. [Run]
// opens a reader or a consumer for each topic, also for those that are created later, and passes
// their messages to one function. Messages of one topic stay in order; topics are interleaved.
//
// All errors are of type *exit.Error.
package tail
