package schema

import (
	"encoding/json"

	"wayside/edge"
	"wayside/edge/schema/internal/avro"
)

// legacyJSONID returns the id of a definition in JSON Schema format, which early Pulsar clients
// used for the JSON type. Only the id is compared.
func legacyJSONID(data []byte) (id string, err error) {
	if avro.TooDeep(data) {
		return "", invalid("Invalid schema definition data for JSON schema: nested too deeply")
	}

	var old struct {
		ID   string `json:"id"`
		Type string `json:"type"`
	}
	if err := json.Unmarshal(data, &old); err != nil || !jsonSchemaTypes[old.Type] {
		return "", invalid("Invalid schema definition data for JSON schema")
	}

	return old.ID, nil
}

// jsonSchemaTypes are the values of "type" in JSON Schema.
var jsonSchemaTypes = map[string]bool{
	"object":  true,
	"array":   true,
	"string":  true,
	"number":  true,
	"integer": true,
	"boolean": true,
	"null":    true,
	"any":     true,
}

// checkLegacyJSON checks next against an existing version that is not in Avro format. An Avro
// definition may always replace it.
func checkLegacyJSON(old, next *edge.Schema) error {
	before, err := legacyJSONID(old.Data)
	if err != nil || old.Type != typeJSON {
		return nil // an unreadable version may be replaced
	}

	if _, err := avro.Parse(next.Data); err == nil {
		return nil
	}

	if after, err := legacyJSONID(next.Data); err != nil || after != before {
		return incompatible("Incompatible schema: id must be %.200q", before)
	}

	return nil
}
