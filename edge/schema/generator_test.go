package schema

import (
	"encoding/json"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
)

// generator builds Avro definitions from a sequence of choices, which come from the fuzzer or a
// random source.
type generator struct {
	choices []byte
	named   []string
}

func randomChoices(random *rand.Rand) []byte {
	choices := make([]byte, 20+random.IntN(400))
	for i := range choices {
		choices[i] = byte(random.Uint32())
	}
	return choices
}

// pick consumes a choice and returns a number in [0, n), or 0 if no choices are left.
func (m *generator) pick(n int) int {
	if len(m.choices) == 0 {
		return 0
	}
	c := m.choices[0]
	m.choices = m.choices[1:]
	return int(c) % n
}

func (m *generator) oneIn(n int) bool { return m.pick(n) == n-1 }

func (m *generator) oneOf(list ...any) any { return list[m.pick(len(list))] }

type object = map[string]any

var primitives = []any{"int", "null", "string", "long", "bytes", "double", "float", "boolean"}

// pair returns a definition and an edited copy of it.
func (m *generator) pair() (one, two string) {
	parsed := m.record(0)
	if m.oneIn(8) {
		parsed = m.anyType(0)
	}
	one = toJSON(parsed)
	var copied any
	_ = json.Unmarshal([]byte(one), &copied)
	for range 1 + m.pick(3) {
		copied = m.edit(copied)
	}
	return one, toJSON(copied)
}

func toJSON(parsed any) string {
	text, _ := json.Marshal(parsed)
	return string(text)
}

// anyType returns a type of any kind.
func (m *generator) anyType(depth int) any {
	if depth > 5 {
		return m.oneOf(primitives...)
	}
	switch m.pick(14) {
	case 1:
		return m.record(depth)
	case 2:
		symbols := []any{"A", "B", "C", "D"}[:m.pick(5)]
		if m.oneIn(20) {
			symbols = append(symbols, m.oneOf("A", "b-c", "ß", 5, "ⅷ"))
		}
		e := m.name(object{"type": "enum", "symbols": symbols})
		if m.oneIn(4) {
			e["default"] = m.oneOf("A", "B", 7)
		}
		return e
	case 3:
		f := m.name(object{"type": "fixed", "size": m.oneOf(4, 4, 4, 8, 16, 12)})
		if m.oneIn(20) {
			f["size"] = m.oneOf(-1, "4", 4.5, 1<<31, nil, 0)
		}
		return m.extra(f)
	case 4:
		return m.extra(object{"type": "array", "items": m.anyType(depth + 1)})
	case 5:
		return m.extra(object{"type": "map", "values": m.anyType(depth + 1)})
	case 6, 7, 8:
		union := []any{}
		for range m.pick(5) {
			k := m.anyType(depth + 1)
			if _, isUnion := k.([]any); isUnion && !m.oneIn(20) {
				continue
			}
			if !slices.ContainsFunc(union, func(u any) bool { return toJSON(u) == toJSON(k) }) || m.oneIn(20) {
				union = append(union, k)
			}
		}
		return union
	case 9, 10:
		if len(m.named) > 0 {
			return m.reference()
		}
	case 11:
		return m.extra(object{"type": m.oneOf(primitives...)})
	case 12:
		if m.oneIn(10) {
			return m.oneOf("array", "record", "Unknown", 5, nil, object{}, true, object{"type": []any{"int"}}, object{"type": "array"}, "x.int", "union")
		}
	}
	return m.oneOf(primitives...)
}

func (m *generator) reference() any {
	name := m.named[m.pick(len(m.named))]
	switch m.pick(8) {
	case 1:
		return unqualified(name)
	case 2:
		return object{"type": name}
	case 3:
		return object{"type": unqualified(name), "p": 1}
	case 4, 5:
		return object{"type": "array", "items": name}
	case 6:
		return []any{"null", name}
	}
	return name
}

func (m *generator) record(depth int) any {
	fields := []any{}
	r := m.name(object{"type": m.oneOf("record", "record", "record", "error")})
	for i := range m.pick(5) {
		f := m.extra(object{"name": string(rune('a' + i)), "type": m.anyType(depth + 1)})
		if m.oneIn(3) {
			f["default"] = m.defaultFor(f["type"])
		}
		if m.oneIn(6) {
			f["aliases"] = []any{m.oneOf("b", "c", "z")}
		}
		if m.oneIn(30) {
			f[m.oneOf("name", "type", "order", "aliases").(string)] = m.oneOf(nil, "a-b", "DESCENDING", "sideways", []any{"q"}, "", 5, "a")
		}
		fields = append(fields, f)
	}
	r["fields"] = fields
	if m.oneIn(50) {
		r["fields"] = m.oneOf(nil, object{}, []any{5}, []any{"int"})
	}
	return r
}

// defaultFor returns a default that usually matches the type.
func (m *generator) defaultFor(kind any) any {
	if m.oneIn(10) {
		return m.oneOf(nil, 1, "x", []any{}, 1.5, "2.5", object{}, true)
	}
	switch k := kind.(type) {
	case []any:
		if len(k) > 0 {
			return m.defaultFor(k[0])
		}
	case object:
		if symbols, ok := k["symbols"].([]any); ok && len(symbols) > 0 {
			return symbols[0]
		}
		if size, ok := k["size"].(int); ok && size > 0 && size < 20 {
			return strings.Repeat("x", size)
		}
		return m.defaultFor(k["type"])
	}
	name, _ := kind.(string)
	return map[string]any{
		"int": 1, "long": 1, "float": "2.5", "double": 1.0, "string": "x", "bytes": "x", "boolean": true,
		"array": []any{}, "map": object{}, "record": object{},
	}[name]
}

// name gives a type a name, usually an unused one.
func (m *generator) name(v object) object {
	name := m.oneOf("R", "S", "T", "U", "x.R", "x.S", "y.R", "y.T", "x.y.S").(string)
	namespace := m.oneOf(nil, nil, nil, "x", "", "y")
	for i := 0; slices.Contains(m.named, name) && !m.oneIn(30); i++ {
		name = fmt.Sprintf("%s%d", strings.TrimRight(name, "0123456789"), i)
	}
	if m.oneIn(60) {
		name = m.oneOf("int", "", "x.", ".Q", "a-b", "5", "ä", "record").(string)
	}
	v["name"] = name
	m.named = append(m.named, name)
	if namespace != nil {
		v["namespace"] = namespace
		m.named = append(m.named, strings.TrimPrefix(fmt.Sprint(namespace, ".", name), "."))
	}
	if m.oneIn(6) {
		v["aliases"] = []any{m.oneOf("R", "S", "x.T", "y.R", "Old")}
	}
	if m.oneIn(60) {
		v["aliases"] = m.oneOf(nil, "Old", []any{5}, []any{"a-b"})
	}
	return v
}

// extra sometimes adds an optional attribute.
func (m *generator) extra(v object) object {
	switch m.pick(16) {
	case 1:
		v["logicalType"] = m.oneOf("decimal", "date", "uuid", "odd", 5)
	case 2:
		v["doc"] = "d"
	case 3:
		v[m.oneOf("p", "size", "items", "namespace", "order", "symbols", "default").(string)] = m.oneOf(1, 1.5, "x", nil, []any{"A"})
	}
	return v
}

// edit makes a random change somewhere in a definition.
func (m *generator) edit(parsed any) any {
	switch v := parsed.(type) {
	case []any:
		if len(v) > 0 && !m.oneIn(3) {
			i := m.pick(len(v))
			v[i] = m.edit(v[i])
			return v
		}
		switch m.pick(4) {
		case 1:
			return slices.DeleteFunc(v, func(any) bool { return m.oneIn(2) })
		case 2:
			slices.Reverse(v)
			return v
		}
		return append(v, m.anyType(3))
	case object:
		return m.editObject(v)
	}
	switch m.pick(4) {
	case 1:
		return []any{"null", parsed}
	case 2:
		return object{"type": parsed}
	case 3:
		return m.anyType(3)
	}
	return m.oneOf(primitives...)
}

func (m *generator) editObject(v object) any {
	for _, in := range []string{"fields", "items", "values"} {
		if v[in] != nil && !m.oneIn(3) {
			if list, ok := v[in].([]any); ok && m.oneIn(3) {
				v[in] = m.editFields(list)
			} else if v[in] = m.edit(v[in]); in == "fields" {
				return v
			}
			return v
		}
	}
	if v["type"] != nil && v["name"] != nil && v["fields"] == nil && v["symbols"] == nil && v["size"] == nil { // a field
		switch m.pick(6) {
		case 1:
			v["default"] = m.defaultFor(v["type"])
		case 2:
			delete(v, "default")
		case 3:
			v["aliases"], v["name"] = []any{v["name"]}, m.oneOf("a", "b", "z")
		default:
			v["type"] = m.edit(v["type"])
		}
		return v
	}
	switch m.pick(7) {
	case 1:
		if v["name"] != nil {
			v["aliases"] = []any{v["name"]}
			v["name"] = m.oneOf("R", "S", "New", "x.New")
		}
	case 2:
		if v["symbols"] != nil {
			v["symbols"] = []any{"A", "B", "C", "D", "E"}[m.pick(3):]
		}
	case 3:
		if v["name"] != nil {
			v["namespace"] = m.oneOf("x", "y", "")
		}
	case 4:
		if v["size"] != nil {
			v["size"] = 8
		}
	case 5:
		return []any{"null", v}
	case 6:
		return m.oneOf(primitives...)
	default:
		return m.extra(v)
	}
	return v
}

func (m *generator) editFields(list []any) []any {
	if len(list) > 0 && m.oneIn(2) {
		i := m.pick(len(list))
		return slices.Delete(list, i, i+1)
	}
	f := object{"name": m.oneOf("a", "n", "o"), "type": m.anyType(3)}
	if !m.oneIn(3) {
		f["default"] = m.defaultFor(f["type"])
	}
	return append(list, f)
}

func unqualified(name string) string { return name[strings.LastIndexByte(name, '.')+1:] }
