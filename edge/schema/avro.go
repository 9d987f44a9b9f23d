package schema

import (
	"wayside/edge"
	"wayside/edge/schema/internal/avro"
)

// validateAvro validates an AVRO, JSON or PROTOBUF schema. A JSON schema may also be in the legacy
// JSON Schema format.
func validateAvro(s *edge.Schema) error {
	parsed, err := avro.Parse(s.Data)
	switch {
	case err != nil && s.Type == typeJSON:
		_, err = legacyJSONID(s.Data)
		return err
	case err != nil:
		return invalid("Invalid schema definition data for %s schema: %w", edge.SchemaTypeName(s.Type), err)
	case s.Type == typeAvro && parsed.IsUnion():
		return invalid("Avro schema typed [UNION] is not supported")
	}

	return nil
}

func checkAvro(budget *avro.Budget, old, next *edge.Schema, strategy edge.SchemaStrategy) error {
	before, err := avro.Parse(old.Data)
	if err != nil {
		return checkLegacyJSON(old, next)
	}

	after, err := avro.Parse(next.Data)
	switch {
	case err != nil && next.Type == typeJSON:
		return nil // Pulsar accepts the legacy format after the Avro format
	case err != nil:
		return incompatible("%w", err)
	}

	if strategy.Backward() {
		err = budget.CanRead(after, before)
	}

	if err == nil && strategy.Forward() {
		err = budget.CanRead(before, after)
	}

	if err != nil {
		return incompatible("Error during schema compatibility check with strategy %s: %w", strategy, err)
	}

	return nil
}

// checkDefaults returns an error if a field anywhere in s has a default that does not match its
// type. Pulsar 4.0.7 runs this check on the new and all existing versions whenever a version is
// added to a topic that has one, under every compatibility strategy.
func checkDefaults(s *edge.Schema) error {
	if !usesAvro(s.Type) {
		return nil
	}

	root, err := avro.Parse(s.Data)
	if err != nil {
		return nil // the old JSON format has no defaults
	}

	return avro.CheckDefaults(root)
}
