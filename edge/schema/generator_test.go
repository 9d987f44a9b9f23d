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
func (g *generator) pick(n int) int {
	if len(g.choices) == 0 {
		return 0
	}

	c := g.choices[0]
	g.choices = g.choices[1:]

	return int(c) % n
}

func (g *generator) oneIn(n int) bool { return g.pick(n) == n-1 }

func (g *generator) oneOf(list ...any) any { return list[g.pick(len(list))] }

type object = map[string]any

var primitives = []any{"int", "null", "string", "long", "bytes", "double", "float", "boolean"}

// pair returns a definition and an edited copy of it.
func (g *generator) pair() (one, two string) {
	parsed := g.record(0)
	if g.oneIn(8) {
		parsed = g.anyType(0)
	}

	one = toJSON(parsed)
	var copied any
	_ = json.Unmarshal([]byte(one), &copied)

	for range 1 + g.pick(3) {
		copied = g.edit(copied)
	}

	return one, toJSON(copied)
}

func toJSON(parsed any) string {
	text, _ := json.Marshal(parsed)
	return string(text)
}

// anyType returns a type of any kind.
func (g *generator) anyType(depth int) any {
	if depth > 5 {
		return g.oneOf(primitives...)
	}

	switch g.pick(14) {
	case 1:
		return g.record(depth)
	case 2:
		symbols := []any{"A", "B", "C", "D"}[:g.pick(5)]
		if g.oneIn(20) {
			symbols = append(symbols, g.oneOf("A", "b-c", "ß", 5, "ⅷ"))
		}

		e := g.name(object{"type": "enum", "symbols": symbols})
		if g.oneIn(4) {
			e["default"] = g.oneOf("A", "B", 7)
		}

		return e
	case 3:
		f := g.name(object{"type": "fixed", "size": g.oneOf(4, 4, 4, 8, 16, 12)})
		if g.oneIn(20) {
			f["size"] = g.oneOf(-1, "4", 4.5, 1<<31, nil, 0)
		}

		return g.extra(f)
	case 4:
		return g.extra(object{"type": "array", "items": g.anyType(depth + 1)})
	case 5:
		return g.extra(object{"type": "map", "values": g.anyType(depth + 1)})
	case 6, 7, 8:
		union := []any{}
		for range g.pick(5) {
			k := g.anyType(depth + 1)
			if _, isUnion := k.([]any); isUnion && !g.oneIn(20) {
				continue
			}

			if !slices.ContainsFunc(union, func(u any) bool { return toJSON(u) == toJSON(k) }) || g.oneIn(20) {
				union = append(union, k)
			}
		}

		return union
	case 9, 10:
		if len(g.named) > 0 {
			return g.reference()
		}
	case 11:
		return g.extra(object{"type": g.oneOf(primitives...)})
	case 12:
		if g.oneIn(10) {
			return g.oneOf("array", "record", "Unknown", 5, nil, object{}, true, object{"type": []any{"int"}},
				object{"type": "array"}, "x.int", "union")
		}
	}

	return g.oneOf(primitives...)
}

func (g *generator) reference() any {
	name := g.named[g.pick(len(g.named))]
	switch g.pick(8) {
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

func (g *generator) record(depth int) any {
	fields := []any{}
	r := g.name(object{"type": g.oneOf("record", "record", "record", "error")})
	for i := range g.pick(5) {
		f := g.extra(object{"name": string(rune('a' + i)), "type": g.anyType(depth + 1)})
		if g.oneIn(3) {
			f["default"] = g.defaultFor(f["type"])
		}

		if g.oneIn(6) {
			f["aliases"] = []any{g.oneOf("b", "c", "z")}
		}

		if g.oneIn(30) {
			f[g.oneOf("name", "type", "order", "aliases").(string)] = g.oneOf(nil, "a-b", "DESCENDING", "sideways",
				[]any{"q"}, "", 5, "a")
		}

		fields = append(fields, f)
	}

	r["fields"] = fields
	if g.oneIn(50) {
		r["fields"] = g.oneOf(nil, object{}, []any{5}, []any{"int"})
	}

	return r
}

// defaultFor returns a default that usually matches the type.
func (g *generator) defaultFor(kind any) any {
	if g.oneIn(10) {
		return g.oneOf(nil, 1, "x", []any{}, 1.5, "2.5", object{}, true)
	}

	switch k := kind.(type) {
	case []any:
		if len(k) > 0 {
			return g.defaultFor(k[0])
		}
	case object:
		if symbols, ok := k["symbols"].([]any); ok && len(symbols) > 0 {
			return symbols[0]
		}

		if size, ok := k["size"].(int); ok && size > 0 && size < 20 {
			return strings.Repeat("x", size)
		}

		return g.defaultFor(k["type"])
	}

	name, _ := kind.(string)

	return map[string]any{
		"int": 1, "long": 1, "float": "2.5", "double": 1.0, "string": "x", "bytes": "x", "boolean": true,
		"array": []any{}, "map": object{}, "record": object{},
	}[name]
}

// name gives a type a name, usually an unused one.
func (g *generator) name(obj object) object {
	name := g.oneOf("R", "S", "T", "U", "x.R", "x.S", "y.R", "y.T", "x.y.S").(string)
	namespace := g.oneOf(nil, nil, nil, "x", "", "y")
	for i := 0; slices.Contains(g.named, name) && !g.oneIn(30); i++ {
		name = fmt.Sprintf("%s%d", strings.TrimRight(name, "0123456789"), i)
	}

	if g.oneIn(60) {
		name = g.oneOf("int", "", "x.", ".Q", "a-b", "5", "ä", "record").(string)
	}

	obj["name"] = name
	g.named = append(g.named, name)
	if namespace != nil {
		obj["namespace"] = namespace
		g.named = append(g.named, strings.TrimPrefix(fmt.Sprint(namespace, ".", name), "."))
	}

	if g.oneIn(6) {
		obj["aliases"] = []any{g.oneOf("R", "S", "x.T", "y.R", "Old")}
	}

	if g.oneIn(60) {
		obj["aliases"] = g.oneOf(nil, "Old", []any{5}, []any{"a-b"})
	}

	return obj
}

// extra sometimes adds an optional attribute.
func (g *generator) extra(obj object) object {
	switch g.pick(16) {
	case 1:
		obj["logicalType"] = g.oneOf("decimal", "date", "uuid", "odd", 5)
	case 2:
		obj["doc"] = "d"
	case 3:
		obj[g.oneOf("p", "size", "items", "namespace", "order", "symbols", "default").(string)] = g.oneOf(1, 1.5,
			"x", nil, []any{"A"})
	}

	return obj
}

// edit makes a random change somewhere in a definition.
func (g *generator) edit(parsed any) any {
	switch v := parsed.(type) {
	case []any:
		if len(v) > 0 && !g.oneIn(3) {
			i := g.pick(len(v))
			v[i] = g.edit(v[i])
			return v
		}

		switch g.pick(4) {
		case 1:
			return slices.DeleteFunc(v, func(any) bool { return g.oneIn(2) })
		case 2:
			slices.Reverse(v)
			return v
		}

		return append(v, g.anyType(3))
	case object:
		return g.editObject(v)
	}

	switch g.pick(4) {
	case 1:
		return []any{"null", parsed}
	case 2:
		return object{"type": parsed}
	case 3:
		return g.anyType(3)
	}

	return g.oneOf(primitives...)
}

func (g *generator) editObject(obj object) any {
	for _, in := range []string{"fields", "items", "values"} {
		if obj[in] != nil && !g.oneIn(3) {
			if list, ok := obj[in].([]any); ok && g.oneIn(3) {
				obj[in] = g.editFields(list)
			} else if obj[in] = g.edit(obj[in]); in == "fields" {
				return obj
			}

			return obj
		}
	}

	definesType := obj["fields"] != nil || obj["symbols"] != nil || obj["size"] != nil
	isField := obj["type"] != nil && obj["name"] != nil && !definesType
	if isField {
		switch g.pick(6) {
		case 1:
			obj["default"] = g.defaultFor(obj["type"])
		case 2:
			delete(obj, "default")
		case 3:
			obj["aliases"] = []any{obj["name"]}
			obj["name"] = g.oneOf("a", "b", "z")
		default:
			obj["type"] = g.edit(obj["type"])
		}

		return obj
	}

	switch g.pick(7) {
	case 1:
		if obj["name"] != nil {
			obj["aliases"] = []any{obj["name"]}
			obj["name"] = g.oneOf("R", "S", "New", "x.New")
		}
	case 2:
		if obj["symbols"] != nil {
			obj["symbols"] = []any{"A", "B", "C", "D", "E"}[g.pick(3):]
		}
	case 3:
		if obj["name"] != nil {
			obj["namespace"] = g.oneOf("x", "y", "")
		}
	case 4:
		if obj["size"] != nil {
			obj["size"] = 8
		}
	case 5:
		return []any{"null", obj}
	case 6:
		return g.oneOf(primitives...)
	default:
		return g.extra(obj)
	}

	return obj
}

func (g *generator) editFields(list []any) []any {
	if len(list) > 0 && g.oneIn(2) {
		i := g.pick(len(list))
		return slices.Delete(list, i, i+1)
	}

	f := object{"name": g.oneOf("a", "n", "o"), "type": g.anyType(3)}
	if !g.oneIn(3) {
		f["default"] = g.defaultFor(f["type"])
	}

	return append(list, f)
}

func unqualified(name string) string { return name[strings.LastIndexByte(name, '.')+1:] }
