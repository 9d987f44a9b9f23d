package engine

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"math"
	"slices"
	"strconv"
	"strings"
	"unicode/utf8"

	"wayside/edge/reading"
)

const (
	maxDepth        = 64 // limits the nesting of lists and objects in a payload, and thus the stack
	maxExactInteger = 1 << 53
	jsonSpace       = " \t\r\n"
)

var (
	errNotJSON  = errors.New("not JSON")
	errTooDeep  = fmt.Errorf("JSON is nested more than %d levels deep", maxDepth)
	errTooLarge = fmt.Errorf("the result is larger than %d KiB", MaxPayload>>10)
)

// hugeNumber is a number in a payload that float64 would alter: an integer above 2^53, such as a
// serial number, or one beyond its range. Expressions can copy it but not compute with it.
type hugeNumber struct{ literal string }

// decodeJSON returns nil, a bool, float64, hugeNumber, string, []any or map[string]any. It checks the whole payload,
// but may omit what is not in needed.
func decodeJSON(payload []byte, needed members) (any, error) {
	if !utf8.Valid(payload) { // encoding/json would replace the invalid bytes
		return nil, errNotJSON
	}

	if reading.IsDeeperThan(payload, maxDepth) {
		return nil, errTooDeep
	}

	payload = needed.prune(payload)
	decoder := json.NewDecoder(bytes.NewReader(payload))
	decoder.UseNumber()
	var value any
	if decoder.Decode(&value) != nil || len(bytes.TrimLeft(payload[decoder.InputOffset():], jsonSpace)) > 0 {
		return nil, errNotJSON
	}

	return convertNumbers(value), nil
}

// convertNumbers replaces each json.Number in value.
func convertNumbers(value any) any {
	switch v := value.(type) {
	case json.Number:
		x, err := v.Float64()
		if err != nil {
			return hugeNumber{string(v)}
		}

		if math.Abs(x) >= maxExactInteger && !strings.ContainsAny(string(v), ".eE") {
			if n, err := v.Int64(); err != nil || n > maxExactInteger || n < -maxExactInteger {
				return hugeNumber{string(v)}
			}
		}

		return x
	case []any:
		for i, element := range v {
			v[i] = convertNumbers(element)
		}
	case map[string]any:
		for name, element := range v {
			v[name] = convertNumbers(element)
		}
	}

	return value
}

// encodeJSON encodes value with sorted keys. Unlike encoding/json, it stops at MaxPayload bytes.
func encodeJSON(value any) ([]byte, error) {
	e := jsonEncoder{buf: make([]byte, 0, 64)}
	e.value(value)
	if e.full() {
		return nil, e.err
	}

	return e.buf, nil
}

type jsonEncoder struct {
	buf []byte
	err error
}

// full reports whether encoding has failed, for lack of room or otherwise.
func (e *jsonEncoder) full() bool {
	if e.err == nil && len(e.buf) > MaxPayload {
		e.err = errTooLarge
	}

	return e.err != nil
}

func (e *jsonEncoder) value(value any) {
	switch v := value.(type) {
	case nil:
		e.buf = append(e.buf, "null"...)
	case bool:
		e.buf = strconv.AppendBool(e.buf, v)
	case float64:
		e.number(v)
	case hugeNumber:
		e.buf = append(e.buf, v.literal...)
	case string:
		e.string(v)
	case []any:
		e.elements('[', ']', len(v), func(i int) { e.value(v[i]) })
	case map[string]any:
		names := slices.AppendSeq(make([]string, 0, len(v)), maps.Keys(v))
		slices.Sort(names)
		e.elements('{', '}', len(v), func(i int) {
			e.string(names[i])
			e.buf = append(e.buf, ':')
			e.value(v[names[i]])
		})
	default:
		e.err = wrongType("a JSON value", v)
	}
}

func (e *jsonEncoder) elements(opening, closing byte, n int, element func(int)) {
	e.buf = append(e.buf, opening)
	for i := 0; i < n && !e.full(); i++ {
		if i > 0 {
			e.buf = append(e.buf, ',')
		}

		element(i)
	}

	e.buf = append(e.buf, closing)
}

func (e *jsonEncoder) number(x float64) {
	switch size := math.Abs(x); {
	case !isFinite(x):
		e.err = errNotFinite
	case x == 0: // this includes -0
		e.buf = append(e.buf, '0')
	case size < 1e-6 || size > maxExactInteger: // an exponent lets the next rule compute with it
		e.buf = strconv.AppendFloat(e.buf, x, 'e', -1, 64)
	default:
		e.buf = strconv.AppendFloat(e.buf, x, 'f', -1, 64)
	}
}

func (e *jsonEncoder) string(s string) {
	if !utf8.ValidString(s) {
		e.err = errors.New("a string is not valid UTF-8")
	}

	e.buf = append(e.buf, '"')
	for i := 0; i < len(s) && !e.full(); i++ {
		if special := strings.IndexByte("\"\\\n\r\t", s[i]); special >= 0 {
			e.buf = append(e.buf, '\\', `"\nrt`[special])
		} else if s[i] < ' ' {
			e.buf = fmt.Appendf(e.buf, `\u%04x`, s[i])
		} else {
			e.buf = append(e.buf, s[i])
		}
	}

	e.buf = append(e.buf, '"')
}
