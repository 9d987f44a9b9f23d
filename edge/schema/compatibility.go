package schema

import (
	"bytes"
	"fmt"

	"wayside/edge"
	"wayside/edge/schema/internal/avro"
)

// Checker implements edge.SchemaChecker with Pulsar's rules. The zero value is ready to use.
type Checker struct{}

// Values of Schema.Type in Pulsar's protocol that need special handling.
const (
	typeNone           = 0
	typeString         = 1
	typeJSON           = 2
	typeProtobuf       = 3
	typeAvro           = 4
	typeKeyValue       = 15
	typeLocalDateTime  = 19
	typeProtobufNative = 20
	typeAutoConsume    = 21
)

// invalid returns an error that wraps edge.ErrInvalidSchema.
func invalid(format string, args ...any) error {
	return fmt.Errorf("%w: %w", edge.ErrInvalidSchema, fmt.Errorf(format, args...))
}

func incompatible(format string, args ...any) error {
	return fmt.Errorf("%w: %w", edge.ErrIncompatibleSchema, fmt.Errorf(format, args...))
}

// Validate implements edge.SchemaChecker.
func (c Checker) Validate(s *edge.Schema) error { return validate(s) }

func validate(s *edge.Schema) error {
	switch t := s.Type; {
	case t == typeNone:
		return nil
	case t == typeString:
		if len(s.Data) > 0 && string(s.Data) != "null" { // the Python client sends "null"
			return invalid("Invalid schema definition data for string schema : '%.40s'", s.Data)
		}

		return nil
	case usesAvro(t):
		return validateAvro(s)
	case t == typeKeyValue:
		return validateKeyValue(s)
	case t == typeProtobufNative:
		_, err := rootMessage(s.Data)
		return err
	case t == typeAutoConsume:
		return invalid("Schema AUTO_CONSUME is a client-side schema type")
	case t > 0 && t <= typeLocalDateTime:
		if len(s.Data) > 0 {
			return invalid(
				"Invalid schema definition data for primitive schemas :length of schema data should be zero, but %d bytes is found",
				len(s.Data))
		}

		return nil
	}

	return invalid("Unknown schema type : %d", s.Type)
}

// usesAvro reports whether definitions of type t are written in Avro's schema language.
func usesAvro(t int32) bool { return t == typeAvro || t == typeJSON || t == typeProtobuf }

// Find implements edge.SchemaChecker. Avro definitions are compared with avro.Equal. All others are
// compared byte by byte; as in Pulsar 4.0.7, that includes KEY_VALUE schemas whose properties name
// different types.
func (c Checker) Find(s *edge.Schema, versions []edge.Schema) int {
	for i := range versions {
		if versions[i].Type == s.Type && bytes.Equal(versions[i].Data, s.Data) {
			return i
		}
	}

	if !usesAvro(s.Type) {
		return -1
	}

	parsed, err := avro.Parse(s.Data)
	if err != nil {
		return -1
	}

	for i := range versions {
		if versions[i].Type != s.Type {
			continue
		}

		if other, err := avro.Parse(versions[i].Data); err == nil && avro.Equal(parsed, other) {
			return i
		}
	}

	return -1
}

// CheckCompatible implements edge.SchemaChecker.
func (c Checker) CheckCompatible(s *edge.Schema, versions []edge.Schema, strategy edge.SchemaStrategy) error {
	if len(versions) == 0 {
		return nil
	}

	if err := checkDefaults(s); err != nil {
		return incompatible("%w", err)
	}

	for i := range versions {
		if err := checkDefaults(&versions[i]); err != nil && usesAvro(s.Type) {
			return incompatible("an existing version is invalid, delete the topic's schema: %w", err)
		}
	}

	return compatible(s, versions, strategy)
}

// compatible applies the compatibility strategy to a new version.
func compatible(s *edge.Schema, versions []edge.Schema, strategy edge.SchemaStrategy) error {
	if strategy == edge.AlwaysCompatible || len(versions) == 0 {
		return nil
	}

	if !strategy.Transitive() {
		last := &versions[len(versions)-1]
		if last.Type == s.Type && bytes.Equal(last.Data, s.Data) {
			return nil
		}

		versions = versions[len(versions)-1:]
	}

	return checkAll(s, versions, strategy)
}

// CheckReadable implements edge.SchemaChecker. As in Pulsar 4.0.7, most strategies only require
// that a consumer can read the latest version.
func (c Checker) CheckReadable(s *edge.Schema, versions []edge.Schema, strategy edge.SchemaStrategy) error {
	switch strategy {
	case edge.Backward, edge.Forward, edge.ForwardTransitive, edge.Full:
		return compatible(s, versions[max(0, len(versions)-1):], edge.Backward)
	case edge.AlwaysCompatible:
		return nil
	}

	return checkAll(s, versions, strategy)
}

// checkAll checks s against all versions, newest first.
func checkAll(s *edge.Schema, versions []edge.Schema, strategy edge.SchemaStrategy) error {
	for i := range versions {
		if versions[i].Type != s.Type {
			return incompatible("Incompatible schema: exists schema type %s, new schema type %s",
				edge.SchemaTypeName(versions[i].Type), edge.SchemaTypeName(s.Type))
		}
	}

	budget := avro.NewBudget()
	for i := len(versions) - 1; i >= 0; i-- {
		if err := checkVersion(budget, &versions[i], s, strategy); err != nil {
			return err
		}
	}

	return nil
}

// checkVersion checks next against one existing version of the same type.
func checkVersion(budget *avro.Budget, old, next *edge.Schema, strategy edge.SchemaStrategy) error {
	if strategy == edge.AlwaysIncompatible {
		return incompatible("Schema compatibility strategy is ALWAYS_INCOMPATIBLE")
	}

	switch {
	case usesAvro(next.Type):
		return checkAvro(budget, old, next, strategy)
	case next.Type == typeKeyValue:
		return checkKeyValue(budget, old, next, strategy)
	case next.Type == typeProtobufNative:
		return checkProtobufNative(old, next)
	}

	return nil // primitive types have no definition
}
