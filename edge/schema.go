package edge

import (
	"slices"
)

// Schema is one version of a topic's schema. Versions are numbered from 0.
type Schema struct {
	Name       string            `json:"name"`
	Type       int32             `json:"type"` // number of Pulsar's Schema.Type
	Data       []byte            `json:"data"`
	Properties map[string]string `json:"properties,omitempty"`
	Created    int64             `json:"created"`           // Unix ms
	Deleted    bool              `json:"deleted,omitempty"` // this version is a deletion
}

// MaxSchemaBytes limits the size of one schema definition with its properties.
const MaxSchemaBytes = 128 << 10

// schemaTypes holds the names of Pulsar's Schema.Type values, by number.
var schemaTypes = []string{
	"NONE", "STRING", "JSON", "PROTOBUF", "AVRO", "BOOLEAN", "INT8", "INT16", "INT32", "INT64",
	"FLOAT", "DOUBLE", "DATE", "TIME", "TIMESTAMP", "KEY_VALUE", "INSTANT", "LOCAL_DATE",
	"LOCAL_TIME", "LOCAL_DATE_TIME", "PROTOBUF_NATIVE", "AUTO_CONSUME",
}

// SchemaTypeName returns the name of a schema type, or "NONE" if it is unknown.
func SchemaTypeName(number int32) string {
	if number < 0 || int(number) >= len(schemaTypes) {
		return schemaTypes[0]
	}

	return schemaTypes[number]
}

// SchemaTypeNumber returns the number of a schema type. "BYTES" is an alias of "NONE".
func SchemaTypeNumber(name string) (int32, bool) {
	if name == "BYTES" {
		return 0, true
	}

	n := slices.Index(schemaTypes, name)

	return int32(max(n, 0)), n >= 0
}

// SchemaStrategy is a Pulsar schema compatibility strategy.
type SchemaStrategy int

// The strategies. StrategyUndefined inherits from the namespace or the broker.
const (
	StrategyUndefined SchemaStrategy = iota
	AlwaysIncompatible
	AlwaysCompatible
	Backward // the new schema can read data written with the latest
	Forward  // the latest schema can read data written with the new one
	Full     // both
	BackwardTransitive
	ForwardTransitive
	FullTransitive // Full, against all versions
)

var strategyNames = []string{
	"UNDEFINED", "ALWAYS_INCOMPATIBLE", "ALWAYS_COMPATIBLE", "BACKWARD", "FORWARD", "FULL",
	"BACKWARD_TRANSITIVE", "FORWARD_TRANSITIVE", "FULL_TRANSITIVE",
}

// SchemaStrategyNames returns the names of all strategies except StrategyUndefined.
func SchemaStrategyNames() []string { return strategyNames[1:] }

// ParseSchemaStrategy returns the strategy with the given Pulsar name, if there is one.
func ParseSchemaStrategy(name string) (SchemaStrategy, bool) {
	n := slices.Index(strategyNames, name)
	return SchemaStrategy(max(n, 0)), n >= 0
}

// String returns Pulsar's name for the strategy.
func (s SchemaStrategy) String() string {
	if s < 0 || int(s) >= len(strategyNames) {
		return strategyNames[0]
	}

	return strategyNames[s]
}

// Transitive reports whether the strategy checks all versions instead of only the latest.
func (s SchemaStrategy) Transitive() bool { return s >= BackwardTransitive }

// Backward reports whether the new schema must be able to read existing data.
func (s SchemaStrategy) Backward() bool {
	return s == Backward || s == Full || s == BackwardTransitive || s == FullTransitive
}

// Forward reports whether existing schemas must be able to read new data.
func (s SchemaStrategy) Forward() bool {
	return s == Forward || s == Full || s == ForwardTransitive || s == FullTransitive
}

// SchemaChecker validates and compares schema definitions. Calls are serialized, so they may be
// slow and use much memory. Errors wrap ErrIncompatibleSchema or ErrInvalidSchema.
type SchemaChecker interface {
	// Validate returns an error if a definition is malformed.
	Validate(s *Schema) error
	// Find returns the index of an equivalent schema in versions, or -1.
	Find(s *Schema, versions []Schema) int
	// CheckCompatible returns an error if s may not follow versions, which are ordered oldest first.
	CheckCompatible(s *Schema, versions []Schema, strategy SchemaStrategy) error
	// CheckReadable returns an error if a consumer with schema s cannot read versions, which are
	// ordered oldest first.
	CheckReadable(s *Schema, versions []Schema, strategy SchemaStrategy) error
}
