package filter

import (
	"errors"
	"fmt"
	"unicode"
	"unicode/utf8"
)

const (
	// MaxLength is the length in bytes of the longest MQTT string [MQTT-4.7.3-3].
	MaxLength = 65535
	// MaxLevels is the highest number of levels in a name or filter. The standard sets no limit.
	// Mosquitto allows 200 separators.
	MaxLevels = 201
)

// ValidateString returns an error unless s may be sent as a UTF-8 Encoded String. It rejects invalid
// UTF-8 [MQTT-1.5.4-1] and U+0000 [MQTT-1.5.4-2]. It also rejects the other control characters and
// the noncharacters, because a client that receives one may close its connection (section 5.4.9).
//
// The errors of this package do not quote the input, which may be long.
func ValidateString(s string) error {
	if len(s) > MaxLength {
		return fmt.Errorf("is %d bytes long; the limit is %d", len(s), MaxLength)
	}

	if !utf8.ValidString(s) {
		return errors.New("is not valid UTF-8")
	}

	for _, r := range s {
		switch {
		case unicode.IsControl(r):
			return fmt.Errorf("contains the control character %U", r)
		case r >= 0xFDD0 && r <= 0xFDEF, r&0xFFFE == 0xFFFE:
			return fmt.Errorf("contains the noncharacter %U", r)
		}
	}

	return nil
}

// ValidateName returns an error unless name is a valid topic name.
func ValidateName(name string) error {
	if err := validateTopic(name); err != nil {
		return fmt.Errorf("topic name %w", err)
	}

	if HasWildcard(name) { // [MQTT-4.7.0-1]
		return errors.New(`topic name contains the wildcard "+" or "#"`)
	}

	return nil
}

// ValidateFilter returns an error unless filter is a valid topic filter. It accepts the form
// "$share/group/filter" of a shared subscription.
func ValidateFilter(filter string) error {
	if err := validateTopic(filter); err != nil {
		return fmt.Errorf("topic filter %w", err)
	}

	group, rest, shared := SplitShared(filter)
	isValidGroup := group != "" && !HasWildcard(group)
	if shared && (!isValidGroup || rest == "") { // [MQTT-4.8.2-1], [MQTT-4.8.2-2]
		return errors.New(`shared subscription must have the form "$share/group/filter", with no wildcard in the group`)
	}

	for more := true; more; {
		var level string
		level, rest, more = cutLevel(rest)
		switch {
		case level == "#" && more: // [MQTT-4.7.1-1]
			return errors.New(`topic filter continues after "#", which must be the last level`)
		case len(level) > 1 && HasWildcard(level): // [MQTT-4.7.1-1], [MQTT-4.7.1-2]
			return errors.New(`topic filter has a wildcard that is not a whole level`)
		}
	}

	return nil
}

// validateTopic checks the rules that names and filters have in common.
func validateTopic(s string) error {
	if s == "" { // [MQTT-4.7.3-1]
		return errors.New("is empty")
	}

	if n := countLevels(s); n > MaxLevels {
		return fmt.Errorf("has %d levels; the limit is %d", n, MaxLevels)
	}

	return ValidateString(s)
}
