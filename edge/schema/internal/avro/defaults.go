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
	check, seen := defaultCheck{Budget: NewBudget(), strict: true}, map[*Schema]bool{}
	for todo := []*Schema{root}; len(todo) > 0; {
		n := todo[len(todo)-1]
		if todo = todo[:len(todo)-1]; n == nil || seen[n] {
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
	return fmt.Errorf("the default of field %s of record %s does not match its type (for a union: its first branch)", f.name, record.name)
}

// defaultCheck checks default values as Avro 1.11 for Java does, which has two rules. The parser's
// rule is strict. The encoder's rule, used in compatibility checks, treats a scalar as an empty
// array, map or record, but also verifies enum symbols.
type defaultCheck struct {
	*Budget
	strict bool
}

// valid reports whether value is a valid default for type n.
func (c defaultCheck) valid(n *Schema, value any, depth int) bool {
	if c.steps--; c.steps < 0 || depth > maxDepth {
		return false
	}
	object, isObject := value.(map[string]any)
	list, isList := value.([]any)
	switch n.kind {
	case "union":
		return len(n.branches) > 0 && c.valid(n.branches[0], value, depth+1)
	case "enum":
		symbol, ok := value.(string)
		return ok && (c.strict || slices.Contains(n.symbols, symbol))
	case "record":
		for i := range n.fields {
			f := &n.fields[i]
			member, ok := object[f.name]
			if !ok {
				member, ok = f.props["default"], f.hasDefault
			}
			if !ok || !c.valid(f.typ, member, depth+1) {
				return false
			}
		}
		return isObject || !c.strict
	case "array", "map":
		if c.strict && (n.kind == "array" && !isList || n.kind == "map" && !isObject) {
			return false
		}
		for _, item := range object {
			if !c.valid(n.item, item, depth+1) {
				return false
			}
		}
		return n.kind == "map" || !slices.ContainsFunc(list, func(item any) bool { return !c.valid(n.item, item, depth+1) })
	}
	return validScalar(n, value)
}

func validScalar(n *Schema, value any) bool {
	switch v := value.(type) {
	case nil:
		return n.kind == "null"
	case bool:
		return n.kind == "boolean"
	case string:
		return n.kind == "string" || n.kind == "bytes" || n.kind == "fixed"
	case json.Number:
		i, err := strconv.ParseInt(string(v), 10, 64)
		return n.kind == "float" || n.kind == "double" || err == nil && (n.kind == "long" || n.kind == "int" && i == int64(int32(i)))
	}
	return false
}
