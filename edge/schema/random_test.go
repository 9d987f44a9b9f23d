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
type maker struct {
	choices []byte
	named   []string
}

func choicesOf(random *rand.Rand) []byte {
	choices := make([]byte, 20+random.IntN(400))
	for i := range choices {
		choices[i] = byte(random.Uint32())
	}
	return choices
}

// pick consumes a choice and returns a number in [0, n), or 0 if no choices are left.
func (m *maker) pick(n int) int {
	if len(m.choices) == 0 {
		return 0
	}
	c := m.choices[0]
	m.choices = m.choices[1:]
	return int(c) % n
}

func (m *maker) seldom(n int) bool { return m.pick(n) == n-1 }

func (m *maker) of(list ...any) any { return list[m.pick(len(list))] }

type object = map[string]any

var primitives = []any{"int", "null", "string", "long", "bytes", "double", "float", "boolean"}

// pair returns a definition and an edited copy of it.
func (m *maker) pair() (one, two string) {
	tree := m.record(0)
	if m.seldom(8) {
		tree = m.kind(0)
	}
	one = textOf(tree)
	var copied any
	_ = json.Unmarshal([]byte(one), &copied)
	for range 1 + m.pick(3) {
		copied = m.edit(copied)
	}
	return one, textOf(copied)
}

func textOf(tree any) string {
	text, _ := json.Marshal(tree)
	return string(text)
}

// anyType returns a type of any kind.
func (m *maker) kind(depth int) any {
	if depth > 5 {
		return m.of(primitives...)
	}
	switch m.pick(14) {
	case 1:
		return m.record(depth)
	case 2:
		symbols := []any{"A", "B", "C", "D"}[:m.pick(5)]
		if m.seldom(20) {
			symbols = append(symbols, m.of("A", "b-c", "ß", 5, "ⅷ"))
		}
		e := m.name(object{"type": "enum", "symbols": symbols})
		if m.seldom(4) {
			e["default"] = m.of("A", "B", 7)
		}
		return e
	case 3:
		f := m.name(object{"type": "fixed", "size": m.of(4, 4, 4, 8, 16, 12)})
		if m.seldom(20) {
			f["size"] = m.of(-1, "4", 4.5, 1<<31, nil, 0)
		}
		return m.extra(f)
	case 4:
		return m.extra(object{"type": "array", "items": m.kind(depth + 1)})
	case 5:
		return m.extra(object{"type": "map", "values": m.kind(depth + 1)})
	case 6, 7, 8:
		union := []any{}
		for range m.pick(5) {
			k := m.kind(depth + 1)
			if _, isUnion := k.([]any); isUnion && !m.seldom(20) {
				continue
			}
			if !slices.ContainsFunc(union, func(u any) bool { return textOf(u) == textOf(k) }) || m.seldom(20) {
				union = append(union, k)
			}
		}
		return union
	case 9, 10:
		if len(m.named) > 0 {
			return m.reference()
		}
	case 11:
		return m.extra(object{"type": m.of(primitives...)})
	case 12:
		if m.seldom(10) {
			return m.of("array", "record", "Unknown", 5, nil, object{}, true, object{"type": []any{"int"}}, object{"type": "array"}, "x.int", "union")
		}
	}
	return m.of(primitives...)
}

func (m *maker) reference() any {
	name := m.named[m.pick(len(m.named))]
	switch m.pick(8) {
	case 1:
		return short(name)
	case 2:
		return object{"type": name}
	case 3:
		return object{"type": short(name), "p": 1}
	case 4, 5:
		return object{"type": "array", "items": name}
	case 6:
		return []any{"null", name}
	}
	return name
}

func (m *maker) record(depth int) any {
	fields := []any{}
	r := m.name(object{"type": m.of("record", "record", "record", "error")})
	for i := range m.pick(5) {
		f := m.extra(object{"name": string(rune('a' + i)), "type": m.kind(depth + 1)})
		if m.seldom(3) {
			f["default"] = m.fitting(f["type"])
		}
		if m.seldom(6) {
			f["aliases"] = []any{m.of("b", "c", "z")}
		}
		if m.seldom(30) {
			f[m.of("name", "type", "order", "aliases").(string)] = m.of(nil, "a-b", "DESCENDING", "sideways", []any{"q"}, "", 5, "a")
		}
		fields = append(fields, f)
	}
	r["fields"] = fields
	if m.seldom(50) {
		r["fields"] = m.of(nil, object{}, []any{5}, []any{"int"})
	}
	return r
}

// defaultFor returns a default that usually matches the type.
func (m *maker) fitting(kind any) any {
	if m.seldom(10) {
		return m.of(nil, 1, "x", []any{}, 1.5, "2.5", object{}, true)
	}
	switch k := kind.(type) {
	case []any:
		if len(k) > 0 {
			return m.fitting(k[0])
		}
	case object:
		if symbols, ok := k["symbols"].([]any); ok && len(symbols) > 0 {
			return symbols[0]
		}
		if size, ok := k["size"].(int); ok && size > 0 && size < 20 {
			return strings.Repeat("x", size)
		}
		return m.fitting(k["type"])
	}
	name, _ := kind.(string)
	return map[string]any{
		"int": 1, "long": 1, "float": "2.5", "double": 1.0, "string": "x", "bytes": "x", "boolean": true,
		"array": []any{}, "map": object{}, "record": object{},
	}[name]
}

// name gives a type a name, usually an unused one.
func (m *maker) name(v object) object {
	name := m.of("R", "S", "T", "U", "x.R", "x.S", "y.R", "y.T", "x.y.S").(string)
	space := m.of(nil, nil, nil, "x", "", "y")
	for i := 0; slices.Contains(m.named, name) && !m.seldom(30); i++ {
		name = fmt.Sprintf("%s%d", strings.TrimRight(name, "0123456789"), i)
	}
	if m.seldom(60) {
		name = m.of("int", "", "x.", ".Q", "a-b", "5", "ä", "record").(string)
	}
	v["name"] = name
	m.named = append(m.named, name)
	if space != nil {
		v["namespace"] = space
		m.named = append(m.named, strings.TrimPrefix(fmt.Sprint(space, ".", name), "."))
	}
	if m.seldom(6) {
		v["aliases"] = []any{m.of("R", "S", "x.T", "y.R", "Old")}
	}
	if m.seldom(60) {
		v["aliases"] = m.of(nil, "Old", []any{5}, []any{"a-b"})
	}
	return v
}

// extra sometimes adds an optional attribute.
func (m *maker) extra(v object) object {
	switch m.pick(16) {
	case 1:
		v["logicalType"] = m.of("decimal", "date", "uuid", "odd", 5)
	case 2:
		v["doc"] = "d"
	case 3:
		v[m.of("p", "size", "items", "namespace", "order", "symbols", "default").(string)] = m.of(1, 1.5, "x", nil, []any{"A"})
	}
	return v
}

// edit makes a random change somewhere in a definition.
func (m *maker) edit(tree any) any {
	switch v := tree.(type) {
	case []any:
		if len(v) > 0 && !m.seldom(3) {
			i := m.pick(len(v))
			v[i] = m.edit(v[i])
			return v
		}
		switch m.pick(4) {
		case 1:
			return slices.DeleteFunc(v, func(any) bool { return m.seldom(2) })
		case 2:
			slices.Reverse(v)
			return v
		}
		return append(v, m.kind(3))
	case object:
		return m.editObject(v)
	}
	switch m.pick(4) {
	case 1:
		return []any{"null", tree}
	case 2:
		return object{"type": tree}
	case 3:
		return m.kind(3)
	}
	return m.of(primitives...)
}

func (m *maker) editObject(v object) any {
	for _, in := range []string{"fields", "items", "values"} {
		if v[in] != nil && !m.seldom(3) {
			if list, ok := v[in].([]any); ok && m.seldom(3) {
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
			v["default"] = m.fitting(v["type"])
		case 2:
			delete(v, "default")
		case 3:
			v["aliases"], v["name"] = []any{v["name"]}, m.of("a", "b", "z")
		default:
			v["type"] = m.edit(v["type"])
		}
		return v
	}
	switch m.pick(7) {
	case 1:
		if v["name"] != nil {
			v["aliases"] = []any{v["name"]}
			v["name"] = m.of("R", "S", "New", "x.New")
		}
	case 2:
		if v["symbols"] != nil {
			v["symbols"] = []any{"A", "B", "C", "D", "E"}[m.pick(3):]
		}
	case 3:
		if v["name"] != nil {
			v["namespace"] = m.of("x", "y", "")
		}
	case 4:
		if v["size"] != nil {
			v["size"] = 8
		}
	case 5:
		return []any{"null", v}
	case 6:
		return m.of(primitives...)
	default:
		return m.extra(v)
	}
	return v
}

func (m *maker) editFields(list []any) []any {
	if len(list) > 0 && m.seldom(2) {
		i := m.pick(len(list))
		return slices.Delete(list, i, i+1)
	}
	f := object{"name": m.of("a", "n", "o"), "type": m.kind(3)}
	if !m.seldom(3) {
		f["default"] = m.fitting(f["type"])
	}
	return append(list, f)
}
