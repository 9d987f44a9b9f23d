package api

// Alteration is a way in which the cloud's copy of a message differs from the local one. See
// docs/concepts/delivery-guarantees.md#message-fidelity.
type Alteration uint8

// The alterations. NumAlterations is their number.
const (
	AlteredSchemaVersion    Alteration = iota // the schema version is missing
	AlteredReservedProperty                   // a property was renamed because the uplink sets it
	AlteredReplicatedFrom                     // replicated_from is missing
	AlteredUnverifiedTime                     // the event time is from a clock that was wrong or unconfirmed
	NumAlterations
)

// String returns the name that is used in the wayside.altered property, status and metrics.
func (a Alteration) String() string {
	return [NumAlterations]string{"schema-version", "reserved-property", "replicated-from", "unverified-time"}[a]
}
