package schema

import (
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"unicode"
)

// readFields parses the fields of a record. It rejects type attributes placed on the field itself:
// in {"type":"array","items":...}, "array" is taken as a type name.
func (b builder) readFields(n *node, v map[string]any) error {
	list, ok := v["fields"].([]any)
	if !ok {
		return errors.New("\"fields\" must be an array")
	}
	seen := map[string]bool{}
	for i, value := range list {
		v, _ := value.(map[string]any)
		name, _ := v["name"].(string)
		if !goodName(name) {
			return fmt.Errorf("field %d: illegal name %.40q", i+1, name)
		}
		if seen[name] {
			return fmt.Errorf("duplicate field %.40s", name)
		}
		seen[name] = true
		f, err := b.readField(v, n.space)
		if err != nil {
			return fmt.Errorf("field %.40s: %w", name, err)
		}
		f.name = name
		n.fields = append(n.fields, f)
	}
	return nil
}

// readField parses a field and keeps its default among the properties. The default need not match
// the field's type, except that a string default of a float or double must be numeric.
func (b builder) readField(v map[string]any, space string) (f field, err error) {
	if f.of, err = b.build(v["type"], space); err != nil {
		return f, err
	}
	if order, ok := v["order"]; ok {
		name, _ := order.(string)
		switch f.order = strings.ToUpper(name); f.order {
		case "ASCENDING":
			f.order = ""
		case "DESCENDING", "IGNORE":
		default:
			return f, fmt.Errorf("\"order\" must be ascending, descending or ignore, got %.40v", order)
		}
	}
	var value any
	value, f.hasDefault = v["default"]
	if text, ok := value.(string); ok && (f.of.kind == "float" || f.of.kind == "double") {
		if v["default"], err = readFloat(text); err != nil {
			return f, err
		}
	}
	f.aliases, err = readAliases(v)
	for _, name := range []string{"aliases", "doc", "name", "order", "type"} {
		delete(v, name)
	}
	f.props = v
	return f, err
}

// readFloat accepts the syntax of Java's Double.valueOf.
func readFloat(text string) (any, error) {
	s := strings.TrimFunc(text, func(r rune) bool { return r <= ' ' })
	digits := s
	if s != "" && (s[0] == '-' || s[0] == '+') {
		digits = s[1:]
	}
	if digits != "NaN" && digits != "Infinity" {
		if s != "" && strings.ContainsRune("dDfF", rune(s[len(s)-1])) {
			s = s[:len(s)-1]
		}
		_, err := strconv.ParseFloat(s, 64)
		wrong := err != nil && !errors.Is(err, strconv.ErrRange)
		if wrong || digits[0] != '.' && (digits[0] < '0' || digits[0] > '9') || strings.Contains(s, "_") {
			return nil, fmt.Errorf("default %.40q is not a number", text)
		}
	} else if digits == "NaN" {
		s = digits
	}
	return floatNumber(s), nil
}

func (n *node) readSymbols(v map[string]any) error {
	list, ok := v["symbols"].([]any)
	if !ok {
		return errors.New("\"symbols\" must be an array")
	}
	seen := map[string]bool{}
	for _, value := range list {
		symbol, _ := value.(string)
		if !goodName(symbol) {
			return fmt.Errorf("illegal symbol %.40q", symbol)
		}
		if seen[symbol] {
			return fmt.Errorf("duplicate symbol %.40q", symbol)
		}
		seen[symbol] = true
		n.symbols = append(n.symbols, symbol)
	}
	if symbol, ok := v["default"].(string); ok && !slices.Contains(n.symbols, symbol) {
		return fmt.Errorf("default %.40q is not a symbol of the enum", symbol)
	}
	delete(v, "default") // an enum's default does not affect equality
	return nil
}

// maxFixed is the maximum length of a Java array.
const maxFixed = 1<<31 - 9

func readSize(value any) (int, error) {
	number, _ := value.(json.Number)
	size, err := strconv.ParseInt(string(number), 10, 32)
	if err != nil || size < 0 || size > maxFixed {
		return 0, fmt.Errorf("\"size\" must be an integer from 0 to %d, got %.40v", maxFixed, value)
	}
	return int(size), nil
}

// readAliases accepts arbitrary strings. For named types, the caller checks that they are valid
// names.
func readAliases(v map[string]any) (aliases []string, err error) {
	value, ok := v["aliases"]
	if !ok {
		return nil, nil
	}
	list, ok := value.([]any)
	for _, e := range list {
		alias, isText := e.(string)
		aliases, ok = append(aliases, alias), ok && isText
	}
	if !ok {
		return nil, errors.New("\"aliases\" must be an array of strings")
	}
	return aliases, nil
}

// validName applies the Java library's rule: letters, digits and underscores from the Basic
// Multilingual Plane, not starting with a digit. Namespaces are not checked.
func goodName(name string) bool {
	for i, r := range name {
		if r != '_' && !unicode.IsLetter(r) && (i == 0 || !unicode.IsDigit(r)) || r > 0xffff {
			return false
		}
	}
	return name != ""
}
