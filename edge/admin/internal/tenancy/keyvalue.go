package tenancy

import (
	"encoding/binary"
	"encoding/json"

	"wayside/edge/admin/rest"
)

// A KEY_VALUE schema is stored in the form of the binary protocol: the key schema and the value
// schema, each prefixed with its length as a big-endian uint32. Over HTTP it is an object with the
// fields key and value. Each is an object for a structured schema and a string otherwise.

// keyValueParts is the HTTP form.
type keyValueParts struct {
	Key   json.RawMessage `json:"key"`
	Value json.RawMessage `json:"value"`
}

// encodeKeyValue converts the HTTP form to the stored form. It returns false if text is not an
// object.
func encodeKeyValue(text string) ([]byte, bool) {
	var parts keyValueParts
	if err := json.Unmarshal([]byte(text), &parts); err != nil {
		return nil, false
	}

	var data []byte
	for _, part := range []json.RawMessage{parts.Key, parts.Value} {
		schema := partDefinition(part)
		data = binary.BigEndian.AppendUint32(data, uint32(len(schema)))
		data = append(data, schema...)
	}

	return data, true
}

// partDefinition returns the definition of a key or value schema. part is a string, an object with
// the definition in its schema field, or the definition itself.
func partDefinition(part json.RawMessage) []byte {
	var text string
	if len(part) == 0 || json.Unmarshal(part, &text) == nil { // null counts as ""
		return []byte(text)
	}

	var described struct {
		Type   string  `json:"type"`
		Schema *string `json:"schema"`
	}
	if json.Unmarshal(part, &described) == nil && described.Schema != nil {
		return []byte(*described.Schema)
	}

	return part
}

// decodeKeyValue converts the stored form to the HTTP form.
func decodeKeyValue(data []byte) string {
	var object keyValueParts
	object.Key, data = cutPart(data)
	object.Value, _ = cutPart(data)
	text, _ := rest.Marshal(object) // Both parts are valid JSON.

	return string(text)
}

// cutPart returns the first length-prefixed schema as JSON, and the remaining data. A truncated
// schema counts as empty.
func cutPart(data []byte) (part json.RawMessage, remainder []byte) {
	empty := json.RawMessage(`""`)
	if len(data) < 4 {
		return empty, nil
	}

	n := uint64(binary.BigEndian.Uint32(data))
	data = data[4:]
	if n > uint64(len(data)) {
		return empty, nil
	}

	schema := data[:n]
	remainder = data[n:]
	if len(schema) > 0 && schema[0] == '{' && json.Valid(schema) {
		return json.RawMessage(schema), remainder
	}

	quoted, _ := rest.Marshal(string(schema)) // A string is always encodable.

	return quoted, remainder
}
