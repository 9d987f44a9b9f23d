package units

import (
	"fmt"
	"math"
	"strconv"
	"strings"
	"time"

	"wayside/edge"
)

// unit is a named multiple, of bytes or of nanoseconds.
type unit struct {
	name string
	size int64
}

// sizeUnits returns the size units in ascending order.
func sizeUnits() []unit {
	return []unit{
		{"B", 1}, {"kB", 1e3}, {"KB", 1e3}, {"KiB", 1 << 10}, {"MB", 1e6}, {"MiB", 1 << 20},
		{"GB", 1e9}, {"GiB", 1 << 30}, {"TB", 1e12}, {"TiB", 1 << 40},
	}
}

func durationUnits() []unit {
	return []unit{
		{"ms", int64(time.Millisecond)}, {"s", int64(time.Second)}, {"m", int64(time.Minute)},
		{"h", int64(time.Hour)}, {"d", 24 * int64(time.Hour)},
	}
}

// ParseSize parses a byte count such as "512KiB", "1.5GiB", "2MB" or "100".
func ParseSize(s string) (int64, error) {
	number, name := splitQuantity(s)
	if name == "" && number != "" {
		return scale(number, 1)
	}

	u, ok := findUnit(sizeUnits(), name)
	if number == "" || !ok {
		return 0, quantityError(s, number, name, sizeUnits(), "a size such as 512KiB, 32MiB or 2GB")
	}

	return scale(number, u.size)
}

// ParseDuration parses "500ms", "90s", "36h", "7d" or a sequence such as "1d12h". Zero needs no
// unit.
func ParseDuration(s string) (time.Duration, error) {
	const expected = "a duration such as 500ms, 90s, 36h or 7d"
	if s == "0" {
		return 0, nil
	}

	var sum int64
	for rest := s; ; {
		number, tail := splitQuantity(rest)
		name := tail[:unitNameLen(tail)]
		u, ok := findUnit(durationUnits(), name)
		if number == "" || !ok {
			return 0, quantityError(s, number, name, durationUnits(), expected)
		}

		n, err := scale(number, u.size)
		if err != nil || sum > math.MaxInt64-n {
			return 0, fmt.Errorf("%q is too large", s)
		}

		sum += n
		rest = tail[len(name):]
		if rest == "" {
			return time.Duration(sum), nil
		}
	}
}

// splitQuantity splits s after its leading decimal number.
func splitQuantity(s string) (number, rest string) {
	i := strings.IndexFunc(s, func(r rune) bool { return (r < '0' || r > '9') && r != '.' })
	if i < 0 {
		return s, ""
	}

	return s[:i], strings.TrimPrefix(s[i:], " ")
}

func unitNameLen(s string) int {
	n := strings.IndexFunc(s, func(r rune) bool { return r >= '0' && r <= '9' })
	if n < 0 {
		return len(s)
	}

	return n
}

func findUnit(units []unit, name string) (unit, bool) {
	for _, u := range units {
		if u.name == name {
			return u, true
		}
	}

	return unit{}, false
}

// scale multiplies number by a unit, using integers if possible so that large sizes stay exact.
func scale(number string, by int64) (int64, error) {
	if n, err := strconv.ParseInt(number, 10, 64); err == nil {
		if n > math.MaxInt64/by {
			return 0, fmt.Errorf("%s is too large", number)
		}

		return n * by, nil
	}

	f, err := strconv.ParseFloat(number, 64)
	if err != nil {
		return 0, fmt.Errorf("%q is not a number", number)
	}

	if f*float64(by) >= math.MaxInt64 {
		return 0, fmt.Errorf("%s is too large", number)
	}

	return int64(f * float64(by)), nil
}

// quantityError returns the error for an invalid quantity, suggesting units that resemble name.
func quantityError(s, number, name string, units []unit, expected string) error {
	if number == "" || name == "" {
		return fmt.Errorf("%q is not %s", s, expected)
	}

	var candidates []string
	for _, u := range units {
		full := strings.ToLower(u.name)
		short := strings.ToLower(strings.Replace(u.name, "i", "", 1))
		given := strings.ToLower(name)
		if u.name != "kB" && (strings.HasPrefix(full, given) || strings.HasPrefix(short, given)) {
			candidates = append(candidates, u.name)
		}
	}

	if len(candidates) == 0 {
		return fmt.Errorf("%q is not %s", s, expected)
	}

	return fmt.Errorf("%q has an unknown unit, did you mean %s?", s, strings.Join(candidates, " or "))
}

// FormatSize formats n in the largest unit that divides it, preferring binary units.
func FormatSize(n int64) string {
	units := sizeUnits()
	for _, binary := range []bool{true, false} {
		for i := len(units) - 1; i > 0; i-- {
			u := units[i]
			usable := strings.Contains(u.name, "i") == binary && u.name != "kB"
			if usable && n >= u.size && n%u.size == 0 {
				return strconv.FormatInt(n/u.size, 10) + u.name
			}
		}
	}

	return strconv.FormatInt(n, 10)
}

// FormatDuration formats d in the largest unit that divides it.
func FormatDuration(d time.Duration) string {
	units := durationUnits()
	for i := len(units) - 1; i >= 0; i-- {
		if u := units[i]; d != 0 && int64(d)%u.size == 0 {
			return strconv.FormatInt(int64(d)/u.size, 10) + u.name
		}
	}

	if d == 0 {
		return "0s"
	}

	return d.String()
}

// HumanBytes formats n in binary units with one decimal place.
func HumanBytes(n int64) string { return edge.HumanBytes(n) }

// Count formats a count with a noun: "1 topic", "2 topics", "2 entries".
func Count[N int | int64](n N, noun string) string {
	if n == 1 {
		return "1 " + noun
	}

	if stem, ok := strings.CutSuffix(noun, "ry"); ok {
		noun = stem + "rie"
	}

	return fmt.Sprintf("%d %ss", n, noun)
}

// Seconds formats a number of seconds as a duration, rounded to a second.
func Seconds(s float64) string {
	return (time.Duration(s * float64(time.Second))).Round(time.Second).String()
}

// Rough formats a number of seconds in its largest unit that has at least two.
func Rough(seconds int64) string {
	const minute, hour, day, year = 60, 3600, 86400, 365 * 86400
	switch {
	case seconds > year:
		return "over a year"
	case seconds >= 2*day:
		return Count(seconds/day, "day")
	case seconds >= 2*hour:
		return Count(seconds/hour, "hour")
	case seconds >= 2*minute:
		return Count(seconds/minute, "minute")
	}

	return Count(seconds, "second")
}
