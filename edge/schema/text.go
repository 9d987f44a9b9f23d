package schema

import (
	"bytes"
	"encoding/binary"
	"encoding/json"
	"fmt"
	"math"
	"strconv"
	"strings"
	"time"

	"wayside/edge"
	"wayside/edge/schema/internal/avro"
)

// TextEncoder converts values from the text form of Pulsar's REST producer to the bytes that the
// Java client writes for a schema. Numbers are big-endian, and Avro values use Avro's JSON encoding.
type TextEncoder struct{ key, value encodeFunc }

type encodeFunc func(text string) ([]byte, error)

// NewTextEncoder returns the encoder for s. It holds the parsed definition, which can take
// megabytes. The error wraps edge.ErrInvalidSchema if s is malformed or its type has no text form.
func NewTextEncoder(s *edge.Schema) (*TextEncoder, error) {
	if err := checkSchemaSize(s); err != nil {
		return nil, invalid("The schema is larger than %d bytes", edge.MaxSchemaBytes)
	}

	if s.Type != typeKeyValue {
		value, err := encoderFor(s)
		return &TextEncoder{value: value}, err
	}

	if s.Properties["kv.encoding.type"] != "SEPARATED" {
		return nil, invalid("A KEY_VALUE schema must have the encoding SEPARATED to be published as text")
	}

	key, value, err := splitKeyValue(s)
	e := &TextEncoder{}
	if err == nil {
		e.key, err = encoderFor(&key)
	}

	if err == nil {
		e.value, err = encoderFor(&value)
	}

	return e, err
}

// HasKey reports whether the schema also describes the key of a message.
func (e *TextEncoder) HasKey() bool { return e.key != nil }

// Key encodes a key. HasKey must be true.
func (e *TextEncoder) Key(text string) ([]byte, error) { return e.key(text) }

// Value encodes a payload. The error describes how the text does not fit the schema.
func (e *TextEncoder) Value(text string) ([]byte, error) { return e.value(text) }

func encoderFor(s *edge.Schema) (encodeFunc, error) {
	name := edge.SchemaTypeName(s.Type)
	switch name {
	case "STRING":
		if charset := s.Properties["__charset"]; charset != "" && !strings.EqualFold(charset, "UTF-8") {
			return nil, invalid("Character set %.40q is not supported: use UTF-8", charset)
		}

		fallthrough
	case "NONE":
		return func(text string) ([]byte, error) { return []byte(text), nil }, nil
	case "BOOLEAN":
		return encodeBool, nil
	case "INT8", "INT16", "INT32", "INT64":
		bits, _ := strconv.Atoi(strings.TrimPrefix(name, "INT"))
		return intEncoder(bits), nil
	case "TIME", "TIMESTAMP": // milliseconds
		return intEncoder(64), nil
	case "FLOAT":
		return encodeFloat, nil
	case "DOUBLE":
		return encodeDouble, nil
	case "INSTANT":
		return timeEncoder(time.RFC3339, appendInstant), nil
	case "LOCAL_DATE":
		return timeEncoder(time.DateOnly, appendDay), nil
	case "LOCAL_TIME":
		return timeEncoder(time.TimeOnly, appendTimeOfDay), nil
	case "LOCAL_DATE_TIME":
		return timeEncoder(time.DateOnly+"T"+time.TimeOnly, appendDay, appendTimeOfDay), nil
	case "JSON":
		return encodeJSON, nil
	case "AVRO":
		parsed, err := avro.Parse(s.Data)
		if err != nil {
			return nil, invalid("Invalid schema definition data for AVRO schema: %w", err)
		}

		return parsed.EncodeJSON, nil
	}

	return nil, invalid("Values of schema type %s cannot be published as text", name)
}

func encodeBool(text string) ([]byte, error) {
	switch {
	case strings.EqualFold(text, "true"):
		return []byte{1}, nil
	case strings.EqualFold(text, "false"):
		return []byte{0}, nil
	}

	return nil, fmt.Errorf("%.40q is not true or false", text)
}

func intEncoder(bits int) encodeFunc {
	return func(text string) ([]byte, error) {
		n, err := strconv.ParseInt(text, 10, bits)
		if err != nil {
			return nil, fmt.Errorf("%.40q is not an integer of %d bits", text, bits)
		}

		return binary.BigEndian.AppendUint64(nil, uint64(n))[8-bits/8:], nil
	}
}

func encodeFloat(text string) ([]byte, error) {
	f, err := strconv.ParseFloat(strings.TrimSpace(text), 32)
	if err != nil {
		return nil, fmt.Errorf("%.40q is not a FLOAT", text)
	}

	return binary.BigEndian.AppendUint32(nil, math.Float32bits(float32(f))), nil
}

func encodeDouble(text string) ([]byte, error) {
	f, err := strconv.ParseFloat(strings.TrimSpace(text), 64)
	if err != nil {
		return nil, fmt.Errorf("%.40q is not a DOUBLE", text)
	}

	return binary.BigEndian.AppendUint64(nil, math.Float64bits(f)), nil
}

// encodeJSON removes white space. Like Pulsar, it does not check the value against the definition.
func encodeJSON(text string) ([]byte, error) {
	var compact bytes.Buffer
	if err := json.Compact(&compact, []byte(text)); err != nil {
		return nil, fmt.Errorf("not JSON: %w", err)
	}

	return compact.Bytes(), nil
}

// timeEncoder returns an encoder that parses a time and writes the given parts of it.
func timeEncoder(layout string, parts ...func([]byte, time.Time) []byte) encodeFunc {
	return func(text string) (data []byte, err error) {
		t, err := time.Parse(layout, text)
		if err != nil {
			return nil, fmt.Errorf("%.40q is not a time of the form %s", text, layout)
		}

		for _, appendPart := range parts {
			data = appendPart(data, t)
		}

		return data, nil
	}
}

func appendInstant(data []byte, t time.Time) []byte {
	return binary.BigEndian.AppendUint32(binary.BigEndian.AppendUint64(data, uint64(t.Unix())), uint32(t.Nanosecond()))
}

const day = 24 * time.Hour

// appendDay appends the days since 1970.
func appendDay(data []byte, t time.Time) []byte {
	return binary.BigEndian.AppendUint64(data, uint64(t.Truncate(day).Unix()/int64(day/time.Second)))
}

// appendTimeOfDay appends the nanoseconds since midnight.
func appendTimeOfDay(data []byte, t time.Time) []byte {
	return binary.BigEndian.AppendUint64(data, uint64(t.Sub(t.Truncate(day))))
}
