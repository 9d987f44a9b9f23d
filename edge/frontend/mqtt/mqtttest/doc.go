// Package mqtttest is a raw MQTT 3.1, 3.1.1 and 5.0 client for tests. It sends exactly the packets
// that a test asks for, valid or not, and never retries, reconnects or pings.
//
// Its encoder and decoder share no code with the server. The decoder accepts only what the OASIS
// standards allow a server to send, so every test also checks the encoding of each packet it reads.
//
// [Conn] returns errors, for load generators and for tests that kill the server. [Client] fails the
// test instead:
//
//	sub := mqtttest.Connect(t, addr, mqtttest.V5, mqtttest.Packet{ClientID: "sub", CleanStart: true})
//	sub.Subscribe("sensors/#", 1)
//	pub := mqtttest.Connect(t, addr, mqtttest.V311, mqtttest.Packet{ClientID: "pub", CleanStart: true})
//	pub.Publish(mqtttest.Packet{Topic: "sensors/1", Payload: "21.5", QoS: 1})
//	got := sub.Receive()
package mqtttest
