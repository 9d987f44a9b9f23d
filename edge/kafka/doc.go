// Package kafka serves a broker's topics over the Kafka protocol.
package kafka
