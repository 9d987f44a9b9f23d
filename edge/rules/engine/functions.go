package engine

import (
	"errors"
	"fmt"
	"math"
	"reflect"
	"slices"
	"strconv"
	"strings"
	"time"
	"unicode/utf8"
)

// maxParts limits the result of split, whose elements need 32 bytes each.
const maxParts = 4096

// function is a function that expressions can call. None of expr's own are used, because they
// return platform-sized integers or have no limit on their results.
type function struct {
	parameters       string // appears in error messages
	minArgs, maxArgs int
	allocates        bool // the function builds a string or list
	call             func(args []any) (any, error)
}

var functions = map[string]function{
	"abs":   {"number", 1, 1, false, onNumber(math.Abs)},
	"ceil":  {"number", 1, 1, false, onNumber(math.Ceil)},
	"floor": {"number", 1, 1, false, onNumber(math.Floor)},
	"round": {"number, digits", 1, 2, false, round},
	"min":   {"numbers or lists", 1, maxNodes, false, onNumbers(slices.Min)},
	"max":   {"numbers or lists", 1, maxNodes, false, onNumbers(slices.Max)},
	"sum":   {"numbers or lists", 1, maxNodes, false, sum},
	"mean": {
		"numbers or lists", 1, maxNodes, false, onNumbers(func(x []float64) float64 {
			return total(x) / float64(len(x))
		}),
	},
	"len":    {"string, list or object", 1, 1, false, length},
	"lower":  {"string", 1, 1, true, onString(strings.ToLower)},
	"upper":  {"string", 1, 1, true, onString(strings.ToUpper)},
	"trim":   {"string, characters", 1, 2, false, trim},
	"split":  {"string, separator", 2, 2, true, split},
	"float":  {"string or number", 1, 1, false, toFloat},
	"string": {"value", 1, 1, true, toString},

	"timestamp": {"string", 1, 1, false, timestamp},

	// The sandbox inserts calls of these.
	"$mod":   {"number, number", 2, 2, false, modulo},
	"$index": {"string or number", 1, 1, false, index},
	"$load":  {"variable", 1, 1, false, load},
}

func isInternal(function string) bool { return function[0] == '$' }

func onNumber(f func(float64) float64) func([]any) (any, error) {
	return func(args []any) (any, error) {
		x, err := asNumber(args[0])
		return f(x), err
	}
}

func onNumbers(f func([]float64) float64) func([]any) (any, error) {
	return func(args []any) (any, error) {
		x, err := flatten(args)
		if err != nil {
			return nil, err
		}

		if len(x) == 0 {
			return nil, errors.New("the list is empty")
		}

		return f(x), nil
	}
}

func onString(f func(string) string) func([]any) (any, error) {
	return func(args []any) (any, error) {
		s, err := as[string](args[0])
		s = f(s)
		if len(s) > MaxPayload {
			return nil, errTooLarge
		}

		return s, err
	}
}

// flatten returns the numbers in args and in the lists among them.
func flatten(args []any) ([]float64, error) {
	var numbers []float64
	for _, arg := range args {
		list, ok := arg.([]any)
		if !ok {
			list = []any{arg}
		}

		if len(numbers)+len(list) > MaxPayload/2 { // more than a payload can hold
			return nil, errors.New("too many numbers")
		}

		numbers = slices.Grow(numbers, len(list))
		for _, element := range list {
			x, err := asNumber(element)
			if err != nil {
				return nil, err
			}

			numbers = append(numbers, x)
		}
	}

	return numbers, nil
}

func total(numbers []float64) (sum float64) {
	for _, x := range numbers {
		sum += x
	}

	return sum
}

func sum(args []any) (any, error) {
	numbers, err := flatten(args)
	return total(numbers), err
}

// round rounds half away from zero. Negative digits round to tens, hundreds and so on.
func round(args []any) (any, error) {
	x, err := asNumber(args[0])
	digits := 0
	if err == nil && len(args) > 1 {
		digits, err = asInteger(args[1])
	}

	if err != nil {
		return nil, err
	}

	if digits < -15 || digits > 15 {
		return nil, fmt.Errorf("digits must be between -15 and 15, got %d", digits)
	}

	if digits < 0 {
		return math.Round(x/math.Pow10(-digits)) * math.Pow10(-digits), nil
	}

	// The conversion forbids a fused multiply-add, which would round differently on arm64.
	scaled := float64(x * math.Pow10(digits))
	if math.Abs(scaled) >= maxExactInteger {
		return x, nil
	}

	return math.Round(scaled) / math.Pow10(digits), nil
}

func length(args []any) (any, error) {
	switch v := args[0].(type) {
	case string:
		return float64(utf8.RuneCountInString(v)), nil
	case []any:
		return float64(len(v)), nil
	case map[string]any:
		return float64(len(v)), nil
	}

	return nil, wrongType("a string, list or object", args[0])
}

func trim(args []any) (any, error) {
	if len(args) == 1 {
		s, err := as[string](args[0])
		return strings.TrimSpace(s), err
	}

	s, characters, err := both(args, as[string])
	if len(characters) > MaxKeyLength { // the time is the product of both lengths
		return nil, errors.New("too many characters to remove")
	}

	return strings.Trim(s, characters), err
}

func split(args []any) (any, error) {
	s, separator, err := both(args, as[string])
	if err != nil {
		return nil, err
	}

	n := strings.Count(s, separator) + 1
	if n > maxParts {
		return nil, fmt.Errorf("more than %d parts", maxParts)
	}

	parts := make([]any, 0, n)
	for part := range strings.SplitSeq(s, separator) {
		parts = append(parts, part)
	}

	return parts, nil
}

func toFloat(args []any) (any, error) {
	var s string
	switch v := args[0].(type) {
	case string:
		s = strings.TrimSpace(v)
	case hugeNumber:
		s = v.literal
	default:
		return asNumber(v)
	}

	x, err := strconv.ParseFloat(s, 64)
	if err != nil || !isFinite(x) {
		return nil, fmt.Errorf("%.40q is not a finite number", s)
	}

	return x, nil
}

// toString returns a string unchanged, and anything else as JSON.
func toString(args []any) (any, error) {
	if _, ok := args[0].(string); ok {
		return args[0], nil
	}

	text, err := encodeJSON(args[0])

	return string(text), err
}

// timestamp converts a time in the format of RFC 3339 to Unix milliseconds.
func timestamp(args []any) (any, error) {
	s, err := as[string](args[0])
	if err != nil {
		return nil, err
	}

	// Section 5.6 also allows lower case, and a space in place of the T.
	t, err := time.Parse(time.RFC3339, strings.ToUpper(strings.Replace(s, " ", "T", 1)))
	if err != nil {
		return nil, fmt.Errorf("%.40q is not an RFC 3339 time with a zone, such as 2026-01-01T10:00:10Z", s)
	}

	return float64(t.UnixMilli()), nil
}

func modulo(args []any) (any, error) {
	x, y, err := both(args, asNumber)
	if err == nil && y == 0 {
		err = errors.New("division by zero")
	}

	return math.Mod(x, y), err
}

func index(args []any) (any, error) {
	switch args[0].(type) {
	case string, int: // int: a shared node was patched twice
		return args[0], nil
	}

	return asInteger(args[0])
}

func both[T any](args []any, convert func(any) (T, error)) (a, b T, err error) {
	if a, err = convert(args[0]); err == nil {
		b, err = convert(args[1])
	}

	return a, b, err
}

func as[T any](v any) (T, error) {
	t, ok := v.(T)
	if !ok {
		return t, wrongType(describeKind(reflect.TypeFor[T]().Kind()), v)
	}

	return t, nil
}

func asNumber(v any) (float64, error) {
	x, err := as[float64](v)
	if !isFinite(x) {
		return 0, errNotFinite
	}

	return x, err
}

// asInteger accepts the whole numbers that fit an int on every platform.
func asInteger(v any) (int, error) {
	x, err := asNumber(v)
	if x != math.Trunc(x) || math.Abs(x) > math.MaxInt32 {
		return 0, fmt.Errorf("expected a whole number below 2^31, got %v", x)
	}

	return int(x), err
}

func asKey(v any) (string, error) {
	switch v := v.(type) {
	case string:
		return v, nil
	case float64, hugeNumber:
		text, err := encodeJSON(v)
		return string(text), err
	}

	return "", wrongType("a string or number", v)
}

func wrongType(want string, got any) error {
	err := fmt.Errorf("expected %s, got %s", want, describeKind(reflect.ValueOf(got).Kind()))
	if got == nil {
		return missingError{err}
	}

	return err
}

func describeKind(k reflect.Kind) string {
	switch k {
	case reflect.Invalid:
		return "nil (a missing field?)"
	case reflect.Bool:
		return "true or false"
	case reflect.Float64:
		return "a number"
	case reflect.String:
		return "a string"
	case reflect.Slice:
		return "a list"
	case reflect.Map:
		return "an object"
	case reflect.Struct: // hugeNumber
		return "a number above 2^53 (float() rounds it)"
	}

	return k.String()
}
