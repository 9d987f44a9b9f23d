package avro

import (
	"encoding/json"
	"fmt"
	"slices"
	"strconv"
)

// CheckDefaults returns an error if a field anywhere in root has a default that does not match
// its type.
func CheckDefaults(root *Schema) error {
	check := defaultCheck{Budget: NewBudget(), strict: true}
	seen := map[*Schema]bool{}
	for todo := []*Schema{root}; len(todo) > 0; {
		n := todo[len(todo)-1]
		todo = todo[:len(todo)-1]
		if n == nil || seen[n] {
			continue
		}

		seen[n] = true
		todo = append(append(todo, n.item), n.branches...)
		for i := range n.fields {
			f := &n.fields[i]
			if f.hasDefault && !check.valid(f.typ, f.props["default"], 0) {
				return errDefault(n, f)
			}

			todo = append(todo, f.typ)
		}
	}

	return nil
}

func errDefault(record *Schema, f *field) error {
	return fmt.Errorf("the default of field %s of record %s does not match its type (for a union: its first branch)",
		f.name, record.name)
}

// defaultCheck checks default values as Avro 1.11 for Java does, which has two rules. The parser's
// rule is strict. The encoder's rule, used in compatibility checks, treats a scalar as an empty
// array, map or record and truncates any number to an int or long, but also verifies enum symbols.
type defaultCheck struct {
	*Budget
	strict bool
}

// valid reports whether value is a valid default for type s.
func (c defaultCheck) valid(s *Schema, value any, depth int) bool {
	c.steps--
	if c.steps < 0 || depth > maxDepth {
		return false
	}

	object, isObject := value.(map[string]any)
	list, isList := value.([]any)
	switch s.kind {
	case "union":
		return len(s.branches) > 0 && c.valid(s.branches[0], value, depth+1)
	case "enum":
		symbol, ok := value.(string)
		return ok && (c.strict || slices.Contains(s.symbols, symbol))
	case "record":
		for i := range s.fields {
			f := &s.fields[i]
			member, ok := object[f.name]
			if !ok {
				member = f.props["default"]
				ok = f.hasDefault
			}

			if !ok || !c.valid(f.typ, member, depth+1) {
				return false
			}
		}

		return isObject || !c.strict
	case "array", "map":
		wrongShape := (s.kind == "array" && !isList) || (s.kind == "map" && !isObject)
		if c.strict && wrongShape {
			return false
		}

		for _, item := range object {
			if !c.valid(s.item, item, depth+1) {
				return false
			}
		}

		return s.kind == "map" ||
			!slices.ContainsFunc(list, func(item any) bool { return !c.valid(s.item, item, depth+1) })
	case "int", "long":
		if _, isNumber := value.(json.Number); isNumber && !c.strict {
			return true
		}
	}

	return validScalar(s, value)
}

func validScalar(s *Schema, value any) bool {
	switch v := value.(type) {
	case nil:
		return s.kind == "null"
	case bool:
		return s.kind == "boolean"
	case string:
		return s.kind == "string" || s.kind == "bytes" || s.kind == "fixed"
	case json.Number:
		i, err := strconv.ParseInt(string(v), 10, 64)
		isFloat := s.kind == "float" || s.kind == "double"
		fitsInteger := s.kind == "long" || (s.kind == "int" && i == int64(int32(i)))

		return isFloat || (err == nil && fitsInteger)
	}

	return false
}
