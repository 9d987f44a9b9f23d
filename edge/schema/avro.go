package schema

import (
	"errors"
	"fmt"
	"strings"

	"wayside/edge"
)

// Schema is one type of a parsed definition. Named references are resolved to pointers, so a
// recursive type forms a cycle.
type node struct {
	kind     string // "error" counts as "record"
	name     string // short name of a record, enum or fixed
	space    string // namespace of a record, enum or fixed
	aliases  []string
	fields   []field
	item     *node // element type of an array or map
	branches []*node
	symbols  []string
	size     int
	props    map[string]any // attributes that Avro does not reserve
}

type field struct {
	name       string
	aliases    []string
	of         *node
	order      string
	hasDefault bool
	props      map[string]any
}

func (n *node) full() string {
	if n.space == "" {
		return n.name
	}
	return n.space + "." + n.name
}

func (n *node) named() bool { return n.kind == "record" || n.kind == "enum" || n.kind == "fixed" }

// validateAvro validates an AVRO, JSON or PROTOBUF schema. A JSON schema may also be in the legacy
// JSON Schema format.
func validateAvro(s *edge.Schema) error {
	tree, err := parseAvro(s.Data)
	switch {
	case err != nil && s.Type == typeJSON:
		_, err = oldForm(s.Data)
		return err
	case err != nil:
		return errForm("Invalid schema definition data for %s schema: %w", edge.SchemaTypeName(s.Type), err)
	case s.Type == typeAvro && tree.kind == "union":
		return errForm("Avro schema typed [UNION] is not supported")
	}
	return nil
}

// Parse parses a definition. It accepts the same input as the Java library; see the package
// documentation.
func parseAvro(data []byte) (*node, error) {
	value, err := readJSON(data)
	if err != nil {
		return nil, err
	}
	return builder{}.build(value, "")
}

// parser converts decoded JSON to schemas. It maps the full names defined so far to their types.
type builder map[string]*node

// parse returns the schema for value, resolving short names in the given namespace.
func (b builder) build(value any, space string) (*node, error) {
	switch v := value.(type) {
	case string:
		return b.refer(v, space)
	case []any:
		return b.union(v, space)
	case map[string]any:
		return b.object(v, space)
	}
	return nil, fmt.Errorf("a type must be a name, an object or an array, got %.40v", value)
}

func primitive(kind string) bool {
	switch kind {
	case "null", "boolean", "int", "long", "float", "double", "bytes", "string":
		return true
	}
	return false
}

// lookup resolves a type name, first in the given namespace and then in the null namespace.
func (b builder) refer(name, space string) (*node, error) {
	if primitive(name) {
		return &node{kind: name}, nil
	}
	if n := b[inSpace(name, space)]; n != nil {
		return n, nil
	}
	if n := b[name]; n != nil {
		return n, nil
	}
	return nil, undefined(name)
}

func undefined(name string) error { return fmt.Errorf("undefined type %.40q", name) }

func (b builder) union(list []any, space string) (*node, error) {
	n, seen := &node{kind: "union"}, map[string]bool{}
	for i, value := range list {
		branch, err := b.build(value, space)
		if err != nil {
			return nil, fmt.Errorf("branch %d: %w", i+1, err)
		}
		name := branch.kind
		if branch.named() {
			name = branch.full()
		}
		switch {
		case branch.kind == "union":
			return nil, fmt.Errorf("branch %d: a union cannot directly contain a union", i+1)
		case seen[name]:
			return nil, fmt.Errorf("branch %d: duplicate type %.40s in union", i+1, name)
		}
		seen[name] = true
		n.branches = append(n.branches, branch)
	}
	return n, nil
}

// object parses a type written as a JSON object. Reserved attributes are removed even where they do
// not apply; the remaining ones become the type's properties.
func (b builder) object(v map[string]any, space string) (n *node, err error) {
	kind, ok := v["type"].(string)
	n = &node{kind: kind}
	switch kind {
	case "record", "error", "enum", "fixed":
		err = b.define(n, v, space)
	case "array":
		n.item, err = b.item(v, "items", space)
	case "map":
		n.item, err = b.item(v, "values", space)
	default:
		if n := b[inSpace(kind, space)]; n != nil && !primitive(kind) {
			return n, nil // other attributes of a reference are ignored
		}
		switch {
		case !ok:
			err = errors.New("\"type\" is missing or not a string")
		case !primitive(kind):
			err = undefined(kind)
		}
	}
	for _, name := range []string{"aliases", "doc", "fields", "items", "name", "namespace", "size", "symbols", "type", "values"} {
		delete(v, name)
	}
	n.props = v
	return n, err
}

func (b builder) item(v map[string]any, in, space string) (*node, error) {
	n, err := b.build(v[in], space)
	if err != nil {
		err = fmt.Errorf("%s: %w", in, err)
	}
	return n, err
}

// define registers the named type n and parses the attributes of its kind.
func (b builder) define(n *node, v map[string]any, space string) (err error) {
	name, _ := v["name"].(string)
	if own, ok := v["namespace"].(string); ok {
		space = own
	}
	full := inSpace(name, space)
	n.name = short(full)
	n.space = strings.TrimSuffix(full[:len(full)-len(n.name)], ".")
	switch {
	case !goodName(n.name):
		return fmt.Errorf("illegal name %.40q", name)
	case primitive(full):
		return fmt.Errorf("%s is the name of a primitive type", full)
	case b[full] != nil:
		return fmt.Errorf("%.40q is defined twice", full)
	}
	b[full] = n
	switch n.kind {
	case "enum":
		err = n.readSymbols(v)
	case "fixed":
		n.size, err = readSize(v["size"])
	default:
		n.kind = "record"
		err = b.readFields(n, v)
	}
	if err == nil {
		n.aliases, err = readAliases(v)
	}
	for i, alias := range n.aliases {
		n.aliases[i] = inSpace(alias, n.space)
		if !goodName(short(alias)) {
			return fmt.Errorf("illegal alias %.40q", alias)
		}
	}
	if err != nil {
		return fmt.Errorf("%s %.40s: %w", n.kind, n.name, err)
	}
	return nil
}

// qualify returns the full name that name has in the given namespace.
func inSpace(name, space string) string {
	if space == "" || strings.Contains(name, ".") {
		return strings.TrimPrefix(name, ".")
	}
	return space + "." + name
}
