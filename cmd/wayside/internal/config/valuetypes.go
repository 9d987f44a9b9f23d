package config

import (
	"cmp"
	"errors"
	"fmt"
	"math"
	"net"
	"net/url"
	"strconv"
	"strings"
	"time"

	"wayside/edge"
	"wayside/edge/units"
	"wayside/uplink"
)

// valueType defines how a configuration value is parsed and formatted.
type valueType[T any] struct {
	tags     []string // accepted YAML tags
	expected string   // describes valid values in error messages
	parse    func(string) (T, error)
	format   func(T) string
}

func stringType(expected string, check func(string) error) valueType[string] {
	parse := func(s string) (string, error) { return s, check(s) }
	return valueType[string]{[]string{"!!str"}, expected, parse, func(s string) string { return s }}
}

func enumType(choices ...string) valueType[string] {
	expected := "one of " + strings.Join(choices, ", ")
	return stringType(expected, func(s string) error {
		for _, c := range choices {
			if s == c {
				return nil
			}
		}
		if near := Suggest(s, choices); near != "" {
			return fmt.Errorf("unknown value %q, did you mean %s?", s, near)
		}
		return fmt.Errorf("%q is not %s", s, expected)
	})
}

func boolType() valueType[bool] {
	parse := func(s string) (bool, error) {
		if s != "true" && s != "false" {
			return false, fmt.Errorf("expected true or false, got %q", s)
		}
		return s == "true", nil
	}
	return valueType[bool]{[]string{"!!bool"}, "true or false", parse, strconv.FormatBool}
}

// intType is an integer in [minimum, maximum].
func intType(minimum, maximum int64) valueType[int64] {
	parse := func(s string) (int64, error) {
		n, err := strconv.ParseInt(s, 10, 64)
		if err != nil {
			return 0, fmt.Errorf("%q is not an integer", s)
		}
		return n, checkRange(n, minimum, maximum, func(n int64) string { return strconv.FormatInt(n, 10) })
	}
	return valueType[int64]{[]string{"!!int"}, "an integer", parse, func(n int64) string { return strconv.FormatInt(n, 10) }}
}

// countType is an integer in [1, maximum].
func countType(maximum int) valueType[int] {
	wide := intType(1, int64(maximum))
	parse := func(s string) (int, error) {
		n, err := wide.parse(s)
		return int(n), err
	}
	return valueType[int]{wide.tags, wide.expected, parse, strconv.Itoa}
}

// numberType is a finite number.
func numberType() valueType[float64] {
	parse := func(s string) (float64, error) {
		x, err := strconv.ParseFloat(s, 64)
		if err != nil || math.IsNaN(x) || math.IsInf(x, 0) {
			return 0, fmt.Errorf("%q is not a finite decimal number", s)
		}
		return x, nil
	}
	return valueType[float64]{[]string{"!!float", "!!int"}, "a number", parse, func(x float64) string { return strconv.FormatFloat(x, 'g', -1, 64) }}
}

// sizeType is a byte count in [minimum, maximum]. If orZero is set, 0 is also valid.
func sizeType(minimum, maximum int64, orZero bool) valueType[int64] {
	parse := func(s string) (int64, error) {
		n, err := units.ParseSize(s)
		if err != nil || n == 0 && orZero {
			return n, err
		}
		return n, checkRange(n, minimum, maximum, units.FormatSize)
	}
	return valueType[int64]{[]string{"!!str", "!!int"}, "a size such as 512KiB, 32MiB or 2GB", parse, units.FormatSize}
}

func durationType(minimum, maximum time.Duration) valueType[time.Duration] {
	parse := func(s string) (time.Duration, error) {
		d, err := units.ParseDuration(s)
		if err != nil {
			return 0, err
		}
		return d, checkRange(d, minimum, maximum, units.FormatDuration)
	}
	return valueType[time.Duration]{[]string{"!!str", "!!int"}, "a duration such as 500ms, 90s, 36h or 7d", parse, units.FormatDuration}
}

func checkRange[N int64 | time.Duration](n, minimum, maximum N, format func(N) string) error {
	switch {
	case n < minimum:
		return fmt.Errorf("%s is below the minimum of %s", format(n), format(minimum))
	case n > maximum:
		return fmt.Errorf("%s exceeds the maximum of %s", format(n), format(maximum))
	}
	return nil
}

func anyString(string) error { return nil }

func checkPath(s string) error {
	if s == "" {
		return errors.New("must not be empty")
	}
	return nil
}

// checkEdgeID accepts only IDs that are valid in a topic name, because routes substitute the ID
// there.
func checkEdgeID(s string) error {
	if s != "" && !edge.ValidPart(s) {
		return fmt.Errorf("%q must contain only letters, digits and '_-=:.'", s)
	}
	if len(s) > maxEdgeID {
		return fmt.Errorf("length %d exceeds the maximum of %d bytes", len(s), maxEdgeID)
	}
	return nil
}

func checkAddress(s string) error {
	host, port, err := net.SplitHostPort(s)
	if err != nil {
		return fmt.Errorf("%q is not HOST:PORT or :PORT", s)
	}
	if n, err := strconv.Atoi(port); err != nil || n < 0 || n > 65535 {
		return fmt.Errorf("%q has an invalid port, expected 0 to 65535", s)
	}
	if strings.ContainsAny(host, " /@") {
		return fmt.Errorf("%q has an invalid host", s)
	}
	return nil
}

func checkAddressOrNone(s string) error {
	if s == "" {
		return nil
	}
	return checkAddress(s)
}

// checkAdvertised accepts a host, HOST:PORT or a pulsar:// URL.
func checkAdvertised(s string) error {
	switch {
	case s == "":
		return nil
	case strings.Contains(s, "://"):
		return checkAdvertisedURL(s)
	case strings.ContainsAny(s, " /@"):
		return fmt.Errorf("%q is neither a host nor HOST:PORT", s)
	}
	if checkAdvertisedURL("pulsar://"+WithPort(s, 1)) != nil || strings.Count(s, ":") > 1 && net.ParseIP(AdvertisedHost(s)) == nil {
		return fmt.Errorf("%q is neither a host nor HOST:PORT with a port from 1 to 65535", s)
	}
	return nil
}

// checkHost accepts a host name without a port.
func checkHost(s string) error {
	if strings.ContainsAny(s, " /:@,") {
		return fmt.Errorf("expected a host name without scheme or port, got %q", s)
	}
	return nil
}

// checkIssuer also accepts http, because the issuer may be local.
func checkIssuer(s string) error {
	u, err := url.Parse(s)
	if s != "" && (err != nil || u.Host == "" || u.User != nil || u.Scheme != "https" && u.Scheme != "http") {
		return errors.New("expected a URL such as https://HOST/PATH, without a user name or password")
	}
	return nil
}

func checkUplinkURL(s string) error {
	if s == "" {
		return nil
	}
	if err := checkNoUserInfo(s); err != nil {
		return err
	}
	_, err := uplink.Hosts(s)
	return err
}

func checkProxyURL(s string) error {
	if s == "" {
		return nil
	}
	if err := checkNoUserInfo(s); err != nil {
		return fmt.Errorf("%w; use uplink.proxy.credentials_file", err)
	}
	_, err := (&uplink.Proxy{URL: s}).Address()
	return err
}

func checkAdvertisedURL(s string) error {
	if err := checkNoUserInfo(s); err != nil {
		return err
	}
	u, err := url.Parse(s)
	if err != nil || u.Hostname() == "" || strings.TrimSuffix(s, "/") != "pulsar://"+u.Host {
		return fmt.Errorf("%q is not a URL such as pulsar://HOST:PORT", s)
	}
	if port, err := strconv.ParseUint(cmp.Or(u.Port(), "1"), 10, 16); err != nil || port == 0 {
		return fmt.Errorf("%q has an invalid port, expected 1 to 65535", s)
	}
	return nil
}

// checkNoUserInfo must run before other checks, whose errors would print the password.
func checkNoUserInfo(s string) error {
	if strings.Contains(s, "@") {
		return errors.New("must not contain a user name or password")
	}
	return nil
}

// checkJWKSURL accepts http only on loopback, because an attacker who can replace the keys can
// assume any role.
func checkJWKSURL(s string) error {
	if err := checkIssuer(s); err != nil || s == "" {
		return err
	}
	u, _ := url.Parse(s) // validated by checkIssuer
	if u.Scheme == "http" && u.Hostname() != "localhost" && !net.ParseIP(u.Hostname()).IsLoopback() {
		return errors.New("must use https:// unless the host is a loopback address")
	}
	return nil
}
