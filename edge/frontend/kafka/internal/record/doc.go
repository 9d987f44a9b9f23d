// Package record converts between Kafka record batches and stored entries, which have Pulsar's
// format. It reads and writes message format 2, which the Kafka documentation specifies under
// "Message Format".
//
// [Parse] verifies a produced batch, and a [Converter] encodes it as one entry, or as several if it is
// large. [AppendBatch] encodes an entry of any origin as one uncompressed batch.
//
//	Kafka                          Pulsar
//	key                            partition key; base64 and flagged unless it is UTF-8
//	null key                       no key
//	value, null value              payload, null value
//	timestamp                      event time; the publish time stands in for a missing one
//	highest timestamp of a batch   publish time
//	timestamp of 0 or less         property "kafka.timestamp", in decimal
//	header                         property, in the same order
//	header with a null value       property NAME;null, empty
//	header that is not UTF-8       property NAME;base64
//
// A header whose name already ends in one of the suffixes, or is "kafka.timestamp", is stored like
// one that is not UTF-8. So every record is fetched as it was produced. A property of another client
// that has such a name without a matching value becomes a header as it is.
package record
