package avro

import (
	"bytes"
	"encoding/json"
	"errors"
	"io"
	"strconv"
	"strings"
)

// maxDepth limits the bracket nesting of a definition. It equals the limit of Pulsar's JSON parser;
// real schemas have a few dozen levels.
const maxDepth = 1000

// readJSON decodes a definition. Numbers are normalized so that their text is equal exactly when
// the Java library considers them equal.
func readJSON(data []byte) (value any, err error) {
	data = stripComments(data)
	if TooDeep(data) {
		return nil, errors.New("nested too deeply")
	}

	d := json.NewDecoder(bytes.NewReader(data))
	d.UseNumber()
	if err := d.Decode(&value); err != nil {
		return nil, err
	}

	if _, err := d.Token(); err != io.EOF {
		return nil, errors.New("unexpected data after the definition")
	}

	return normalizeNumbers(value), nil
}

// TooDeep reports whether the JSON text in data is nested more deeply than Parse allows.
func TooDeep(data []byte) bool { return depth(data) > maxDepth }

// depth returns the maximum nesting of brackets outside strings.
func depth(data []byte) int {
	level := 0
	deepest := 0
	inString := false
	for i := 0; i < len(data); i++ {
		switch c := data[i]; {
		case inString && c == '\\':
			i++
		case c == '"':
			inString = !inString
		case inString:
		case c == '{' || c == '[':
			level++
			deepest = max(deepest, level)
		case c == '}' || c == ']':
			level--
		}
	}

	return deepest
}

// stripComments replaces Java-style comments with spaces, up to the end of the top-level value, as
// Pulsar allows. Malformed comments are left for the JSON decoder to reject.
func stripComments(data []byte) []byte {
	if bytes.IndexByte(data, '/') < 0 {
		return data
	}

	data = bytes.Clone(data)
	level := 0
	inString := false
	for i := 0; i < len(data); i++ {
		switch c := data[i]; {
		case inString && c == '\\':
			i++
		case c == '"':
			inString = !inString
			if !inString && level == 0 {
				return data
			}
		case inString:
		case c == '{' || c == '[':
			level++
		case c == '}' || c == ']':
			level--
			if level <= 0 {
				return data
			}
		case c == '/':
			n := commentLen(data[i:])
			if n == 0 {
				return data
			}

			copy(data[i:], bytes.Repeat([]byte(" "), n))
			i += n - 1
		}
	}

	return data
}

// commentLen returns the length of the comment at the start of data, or 0 if there is none or it is
// unterminated.
func commentLen(data []byte) int {
	switch {
	case bytes.HasPrefix(data, []byte("//")):
		return bytes.IndexAny(data, "\r\n") + 1
	case bytes.HasPrefix(data, []byte("/*")):
		if n := bytes.Index(data[2:], []byte("*/")); n >= 0 {
			return n + 4
		}
	}

	return 0
}

// normalizeNumbers rewrites every number in value to a canonical text.
func normalizeNumbers(value any) any {
	switch v := value.(type) {
	case json.Number:
		switch {
		case v == "-0":
			return json.Number("0")
		case strings.ContainsAny(string(v), ".eE"):
			return floatNumber(string(v))
		}
	case []any:
		for i, e := range v {
			v[i] = normalizeNumbers(e)
		}
	case map[string]any:
		for name, e := range v {
			v[name] = normalizeNumbers(e)
		}
	}

	return value
}

// floatNumber returns the canonical text of a double, which differs from that of any integer.
func floatNumber(text string) json.Number {
	f, _ := strconv.ParseFloat(text, 64) // overflow yields an infinity
	return json.Number(strconv.FormatFloat(f, 'e', -1, 64))
}
