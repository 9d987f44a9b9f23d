// Package kafka tests the built broker with unmodified Kafka clients, and runs the same scenarios
// against Apache Kafka. Start the tests with the run script in this directory.
//
// The clients keep their default settings, except that consumers start at the earliest offset, that
// franz-go and kafka-go, like the others, may create topics, and that kafka-go asks for acknowledgements.
//
// # Drivers
//
// The Java client, kafka-python and KafkaJS run in driver processes:
//
//	DRIVER produce ADDRESS TOPIC CODEC
//	DRIVER consume ADDRESS TOPIC GROUP
//
// A producer sends each line of its standard input as a record. It exits with status 0 if all were
// acknowledged. A consumer prints "assigned PARTITION..." after each rebalance and
// "record PARTITION OFFSET RECORD" for each record, and leaves its group when its standard input ends.
//
// A record is "TIMESTAMP KEY VALUE [HEADER-NAME HEADER-VALUE]...". The timestamp is in milliseconds,
// and 0 leaves it to the client. Every other field is "-" for null, or "x" and its bytes in hex.
package kafka
