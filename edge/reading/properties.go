package reading

import (
	"slices"
	"strconv"
	"strings"
)

// The properties that an uplink gives a reading.
const (
	IDProperty      = "wayside"         // see ParseID
	InputProperty   = "wayside.input"   // see ParseInput
	AlteredProperty = "wayside.altered" // see HasUnverifiedTime
)

// ParseID splits a value of IDProperty, which is LINEAGE.RUN:INDEX. The index counts the readings of a gateway's
// queue, and is the same in a repeat. It has at most 18 digits. ok is false for any other text.
func ParseID(id string) (lineage string, index int64, ok bool) {
	const maxDigits = 18

	source, digits, _ := strings.Cut(id, ":")
	lineage, run, _ := strings.Cut(source, ".")
	n, err := strconv.ParseUint(digits, 10, 63)
	if err != nil || len(digits) > maxDigits || !isWord(lineage) || !isWord(run) {
		return "", 0, false
	}

	return lineage, int64(n), true
}

// ParseInput splits a value of InputProperty, which only the result of a rule has. id is the same whenever that result
// is computed. isRestored marks a window that can lack readings which an earlier result with that id covers.
func ParseInput(value string) (id string, isRestored bool) {
	return strings.CutSuffix(value, ":restored")
}

func isWord(s string) bool {
	const letters = "0123456789abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ_"
	return s != "" && strings.Trim(s, letters) == ""
}

// HasUnverifiedTime reports whether a value of AlteredProperty says that the event time can be wrong.
func HasUnverifiedTime(altered string) bool {
	return altered != "" && slices.Contains(strings.Split(altered, ","), "unverified-time")
}
