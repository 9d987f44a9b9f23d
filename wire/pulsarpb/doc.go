// Package pulsarpb holds the protobuf types of the Pulsar binary protocol. It is generated from
// pulsar.proto by "make gen"; do not edit it.
//
// The types are registered under a different proto package and file path than upstream, so that
// they can be linked together with the official client. The protocol uses proto2 because field
// presence matters: a response is a failure if its error field is set.
package pulsarpb
