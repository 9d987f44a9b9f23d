// Package packet is the server's half of the MQTT wire format: it parses the packets that clients send
// and encodes those that a server sends, for MQTT 3.1, 3.1.1 and 5.0. It keeps no state.
//
// The caller reads a fixed header with [ReadHeader], checks Header.Length against its limits, reads that
// many bytes and passes them to the Parse function for Header.Type. The Parse functions enforce every
// rule that does not depend on the session or on the server's policy. They fail with an [*Error], which
// has the MQTT 5.0 reason code for the violation. Their results share no memory with the input, except
// for the payload of a PUBLISH.
//
// The Append functions do not validate their input. Check a message that did not come from a Parse
// function with [Message.Validate].
//
// Statement numbers such as [MQTT-2.1.3-1] and section numbers refer to the OASIS standard MQTT
// Version 5.0, unless they are marked 3.1.1. MQTT 3.1 is defined by IBM's MQTT V3.1 Protocol
// Specification.
package packet
