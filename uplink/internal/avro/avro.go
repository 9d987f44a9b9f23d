// Package avro stands in for the Avro encoder that the official client links.
// It keeps a schema as its original JSON and cannot encode or decode.
package avro

import (
	"encoding/json"
	"errors"
	"fmt"
)

// ErrUnsupported reports that this build cannot encode or decode Avro.
var ErrUnsupported = errors.New("avro encoding is not supported in this build")

// Schema is the text of a schema.
type Schema interface {
	json.Marshaler
	// String returns the original text.
	String() string
}

type text string

func (t text) String() string               { return string(t) }
func (t text) MarshalJSON() ([]byte, error) { return []byte(t), nil }

// Parse returns a Schema that holds the given text, which must be valid JSON.
func Parse(schema string) (Schema, error) {
	if !json.Valid([]byte(schema)) {
		return nil, fmt.Errorf("avro schema is not JSON: %.40q", schema)
	}
	return text(schema), nil
}

// Marshal returns ErrUnsupported.
func Marshal(schema Schema, v any) ([]byte, error) { return nil, ErrUnsupported }

// Unmarshal returns ErrUnsupported.
func Unmarshal(schema Schema, data []byte, v any) error { return ErrUnsupported }
