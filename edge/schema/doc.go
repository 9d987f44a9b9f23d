// Package schema implements Pulsar's schema validation and compatibility rules.
//
// [Checker] decides whether a definition is valid, whether two definitions are equivalent, and
// whether a producer's or consumer's schema is compatible with a topic's existing versions under a
// compatibility strategy. AVRO, JSON and PROTOBUF definitions are written in Avro's schema
// language and are handled by the internal avro package. KEY_VALUE schemas are checked part by
// part. PROTOBUF_NATIVE schemas are compatible if they have the same root message.
//
// [TextEncoder] converts the payloads of the REST producer to the encoding of their schema.
//
// Definitions are untrusted input. Their length is limited, one schema is checked at a time, and
// the avro package limits nesting depth and comparison work. Parsed definitions are not cached:
// identical bytes match without parsing, so only a schema with different text costs a parse.
//
// As in Pulsar, a field default that does not match its type is accepted only in the first version
// of a topic's schema.
package schema
