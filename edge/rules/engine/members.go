package engine

import (
	"bytes"
	"slices"
	"strings"

	"github.com/expr-lang/expr/ast"
	"github.com/tidwall/gjson"
)

// Decoding JSON costs far more than checking it. The members of a payload that no expression can read are therefore
// removed from its text before it is decoded.

// memberPaths visits a syntax tree, and collects each use of value with the names that follow it. The path of
// value.a.b[0] is a, b. That of len(value) is empty.
type memberPaths map[ast.Node][]string

// Visit is called for the children of a node before the node.
func (paths memberPaths) Visit(node *ast.Node) {
	switch n := (*node).(type) {
	case *ast.IdentifierNode:
		if n.Value == "value" {
			paths[n] = nil
		}
	case *ast.MemberNode:
		path, isUse := paths[n.Node]
		if name, isName := n.Property.(*ast.StringNode); isUse && isName {
			delete(paths, n.Node)
			paths[n] = slices.Concat(path, []string{name.Value})
		}
	}
}

// members is the part of a JSON value that expressions can read: the named members of an object, each with its own
// part. Nil is the whole value.
type members map[string]members

// with returns m extended by the whole value at path. It may change m.
func (m members) with(path []string) members {
	if m == nil || len(path) == 0 {
		return nil
	}

	inner, ok := m[path[0]]
	if !ok {
		inner = members{}
	}

	m[path[0]] = inner.with(path[1:])

	return m
}

// prune returns payload without the members that are not in m. It returns invalid JSON unchanged.
func (m members) prune(payload []byte) []byte {
	isObject := bytes.HasPrefix(bytes.TrimLeft(payload, jsonSpace), []byte("{"))
	if m == nil || !isObject || !gjson.ValidBytes(payload) {
		return payload
	}

	return m.appendPruned(make([]byte, 0, 64), gjson.ParseBytes(payload))
}

// appendPruned appends the part m of value. It only copies text, so the meaning of escapes, numbers and duplicate
// names is left to the decoder.
func (m members) appendPruned(text []byte, value gjson.Result) []byte {
	if m == nil || !value.IsObject() {
		return append(text, value.Raw...)
	}

	text = append(text, '{')
	value.ForEach(func(name, member gjson.Result) bool {
		inner, isRead := m[name.Str]
		if strings.Contains(name.Raw, `\`) { // gjson and the decoder differ on half of a surrogate pair
			inner = nil
			isRead = true
		}

		if isRead {
			text = append(append(text, name.Raw...), ':')
			text = append(inner.appendPruned(text, member), ',')
		}

		return true
	})

	return append(bytes.TrimSuffix(text, []byte(",")), '}')
}
