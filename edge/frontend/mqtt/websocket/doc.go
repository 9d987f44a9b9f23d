// Package websocket carries MQTT over WebSocket, as defined in section 6 of the MQTT 3.1.1 and 5.0
// standards. [Options.Upgrade] turns a connection into a plain byte stream, so the MQTT server
// treats it like a TCP connection.
//
// A client may request any path and must offer the subprotocol "mqtt" or "mqttv3.1". Messages are
// binary and not compressed. Their boundaries need not be those of MQTT packets.
//
// [rest.WebPages] decides which web pages may connect.
package websocket
