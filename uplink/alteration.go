package uplink

import "strings"

// Alteration is a way in which the cloud's copy of a message differs from the local one,
// because the official client cannot express the original. See "Message fidelity" in
// docs/uplink.md.
type Alteration uint8

// The alterations. NumAlterations is their number.
const (
	AlteredBinaryKey         Alteration = iota // the key is base64 but not flagged as such
	AlteredNullKey                             // a null key arrives as no key
	AlteredEmptyKey                            // an empty key or ordering key arrives as none
	AlteredSchemaVersion                       // the schema version is missing
	AlteredEventTime                           // the event time was clamped to 1970 to 2262
	AlteredDeliverAt                           // the delivery time was clamped to 2262
	AlteredDuplicateProperty                   // only the last value of a repeated property is kept
	AlteredReservedProperty                    // a property was renamed because the uplink sets it
	AlteredReplicatedFrom                      // replicated_from is missing
	NumAlterations
)

// String returns the name that is used in the wayside.altered property, status and metrics.
func (a Alteration) String() string {
	return [NumAlterations]string{
		"binary-key", "null-key", "empty-key", "schema-version", "event-time", "deliver-at",
		"duplicate-property", "reserved-property", "replicated-from",
	}[a]
}

const (
	// alteredProperty lists the alterations of a message, separated by commas.
	alteredProperty = "wayside.altered"
	// originalPrefix starts the name of a property that keeps a value which was replaced.
	originalPrefix = "wayside.original."
)

// alterations is a set of Alteration values.
type alterations uint16

func (s *alterations) addIf(applies bool, a Alteration) {
	if applies {
		*s |= 1 << a
	}
}

func (s alterations) has(a Alteration) bool { return s&(1<<a) != 0 }

// String returns the value of alteredProperty.
func (s alterations) String() string {
	var names []string
	for a := range NumAlterations {
		if s.has(a) {
			names = append(names, a.String())
		}
	}
	return strings.Join(names, ",")
}

// countAltered counts a settled message that reached the cloud with alterations. It logs
// the first message of each kind for a topic.
func (re *reporter) countAltered(it *item) {
	if it.Msg.altered == 0 || it.DeadLetter != "" {
		return
	}
	re.f.counters.altered.Add(1)
	for a := range NumAlterations {
		if it.Msg.altered.has(a) && re.f.counters.alteredBy[a].Add(1) == 1 {
			re.f.up.opts.Logger.Warn("message could not be forwarded unchanged; it is marked with the property "+alteredProperty,
				"topic", re.f.name.String(), "route", re.f.route.Name, "index", it.First, "alteration", a.String())
		}
	}
}
