// Package acl decides which MQTT topics a client may read and write, according to a file in the format
// of Mosquitto's acl_file option (see mosquitto.conf(5)):
//
//	# Topic lines before the first user line apply to anonymous clients only.
//	topic read public/#
//
//	user dashboard
//	topic read tele/#
//	topic deny tele/door lock/#
//
//	# Pattern lines apply to all clients. %u is the role and %c the client identifier.
//	pattern write tele/%c/#
//
// The access is read, write, readwrite or deny. It defaults to readwrite, and must be given if the
// topic contains a space. As in Mosquitto, the first of these steps that matches decides, regardless
// of the order of the lines:
//
//  1. The client's topic lines that deny.
//  2. The client's topic lines that grant the access.
//  3. Pattern lines that deny.
//  4. Pattern lines that grant the access.
//
// Everything else is denied. Patterns with %u do not apply to anonymous clients, and no pattern applies
// to a client whose role or identifier contains "+" or "#".
//
// Two rules are stricter than Mosquitto's, because clients choose their own identifier. A value that
// is empty or contains "/" is never substituted: a pattern that needs it grants nothing, and if that
// pattern denies, no other pattern grants anything either. And only a pattern that starts with "$"
// applies to topics that start with "$".
package acl
