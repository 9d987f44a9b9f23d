package schema

import (
	"encoding/binary"
	"encoding/json"

	"wayside/edge"
	"wayside/edge/schema/internal/avro"
)

// splitKeyValue returns the two parts of a KEY_VALUE schema. Each is encoded as a 4-byte big-endian
// length followed by its definition. Their types are in the schema's properties and default to
// BYTES.

func splitKeyValue(s *edge.Schema) (key, value edge.Schema, err error) {
	data := s.Data
	for _, part := range []struct {
		of *edge.Schema
		in string
	}{{&key, "key.schema.type"}, {&value, "value.schema.type"}} {
		var ok bool
		if part.of.Data, data, ok = cutPart(data); !ok {
			return key, value, invalid("Invalid schema definition data for KEY_VALUE schema")
		}

		if name := s.Properties[part.in]; name != "" {
			if part.of.Type, ok = edge.SchemaTypeNumber(name); !ok {
				return key, value, invalid("Unknown schema type : %.40s", name)
			}
		}

		if part.of.Type == typeKeyValue {
			return key, value, invalid("KEY_VALUE schemas cannot be nested")
		}
	}

	return key, value, nil
}

func cutPart(data []byte) (part, rest []byte, ok bool) {
	if len(data) < 4 {
		return nil, nil, false
	}

	n := uint64(binary.BigEndian.Uint32(data))
	data = data[4:]
	if n > uint64(len(data)) {
		return nil, nil, false
	}

	return data[:n], data[n:], true
}

func validateKeyValue(s *edge.Schema) error {
	key, value, err := splitKeyValue(s)
	if err == nil {
		err = validate(&key)
	}

	if err == nil {
		err = validate(&value)
	}

	return err
}

func checkKeyValue(budget *avro.Budget, old, next *edge.Schema, strategy edge.SchemaStrategy) error {
	oldKey, oldValue, err := splitKeyValue(old)
	if err != nil {
		return incompatible("%w", err)
	}

	key, value, err := splitKeyValue(next)
	if err != nil {
		return incompatible("%w", err)
	}

	if oldKey.Type != key.Type || oldValue.Type != value.Type {
		return incompatible("Key schema type %s and value schema type %s do not match %s and %s",
			edge.SchemaTypeName(key.Type), edge.SchemaTypeName(value.Type),
			edge.SchemaTypeName(oldKey.Type), edge.SchemaTypeName(oldValue.Type))
	}

	if err := checkVersion(budget, &oldKey, &key, strategy); err != nil {
		return err
	}

	return checkVersion(budget, &oldValue, &value, strategy)
}

// JoinKeyValue returns the KEY_VALUE schema for messages whose key and payload have the given
// schemas, which is Pulsar's encoding SEPARATED.
func JoinKeyValue(key, value *edge.Schema) edge.Schema {
	s := edge.Schema{Type: typeKeyValue, Properties: map[string]string{"kv.encoding.type": "SEPARATED"}}
	add := func(prefix string, part *edge.Schema) {
		s.Data = append(binary.BigEndian.AppendUint32(s.Data, uint32(len(part.Data))), part.Data...)
		typeName := "BYTES"
		properties := []byte("{}")
		if part.Type != typeNone {
			typeName = edge.SchemaTypeName(part.Type)
		}

		if len(part.Properties) > 0 {
			properties, _ = json.Marshal(part.Properties) // strings are always encodable
		}

		s.Properties[prefix+"name"] = part.Name
		s.Properties[prefix+"type"] = typeName
		s.Properties[prefix+"properties"] = string(properties)
	}
	add("key.schema.", key)
	add("value.schema.", value)

	return s
}
