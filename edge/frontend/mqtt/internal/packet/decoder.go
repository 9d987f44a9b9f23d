package packet

import (
	"encoding/binary"
	"fmt"

	"wayside/edge/pattern/filter"
)

// A decoder reads the fields of one packet. It keeps the first error. After an error there is no input
// left, and reads return zero values. The field arguments name the field in error texts.
type decoder struct {
	version Version
	typ     Type
	rest    []byte
	err     *Error
}

func (d *decoder) failf(reason Reason, format string, args ...any) {
	if d.err == nil {
		d.err = &Error{Reason: reason, Text: d.typ.String() + ": " + fmt.Sprintf(format, args...)}
	}

	d.rest = nil
}

// finish returns the first error, or an error if there is input left.
func (d *decoder) finish() error {
	if d.more() {
		d.failf(MalformedPacket, "%d bytes follow the last field", len(d.rest))
	}

	if d.err != nil {
		return d.err
	}

	return nil
}

// result returns p if d has parsed the whole packet without an error.
func result[P any](d *decoder, p P) (P, error) {
	if err := d.finish(); err != nil {
		var zero P
		return zero, err
	}

	return p, nil
}

func (d *decoder) more() bool {
	return len(d.rest) > 0
}

// checkFlags checks the header flags of any packet but PUBLISH [MQTT-2.1.3-1]. MQTT 3.1 does not
// reserve them, and its clients set DUP when they resend a PUBREL, SUBSCRIBE or UNSUBSCRIBE.
func (d *decoder) checkFlags(flags byte) {
	if want := d.typ.reservedFlags(); flags != want && d.version != V31 {
		d.failf(MalformedPacket, "header flags are %04b, must be %04b", flags, want)
	}
}

// take returns the next n bytes without copying them, or nil if there are fewer.
func (d *decoder) take(n int, field string) []byte {
	if n > len(d.rest) {
		d.failf(MalformedPacket, "%s is missing or truncated", field)
		return nil
	}

	b := d.rest[:n:n]
	d.rest = d.rest[n:]

	return b
}

func (d *decoder) byte(field string) byte {
	if b := d.take(1, field); b != nil {
		return b[0]
	}

	return 0
}

func (d *decoder) uint16(field string) uint16 {
	if b := d.take(2, field); b != nil {
		return binary.BigEndian.Uint16(b)
	}

	return 0
}

func (d *decoder) uint32(field string) uint32 {
	if b := d.take(4, field); b != nil {
		return binary.BigEndian.Uint32(b)
	}

	return 0
}

// bool reads a byte that must be 0 or 1.
func (d *decoder) bool(field string) bool {
	b := d.byte(field)
	if b > 1 {
		d.failf(ProtocolError, "%s is %d, must be 0 or 1", field, b)
	}

	return b == 1
}

func (d *decoder) varint(field string) int {
	n, size := binary.Uvarint(d.rest[:min(len(d.rest), maxVarintSize)])
	if size != varintSize(int(n)) { // [MQTT-1.5.5-1]
		d.failf(MalformedPacket, "%s is missing or not a valid variable byte integer", field)
		return 0
	}

	d.rest = d.rest[size:]

	return int(n)
}

// binary reads Binary Data without copying it.
func (d *decoder) binary(field string) []byte {
	return d.take(int(d.uint16(field)), field)
}

func (d *decoder) string(field string) string {
	s := string(d.binary(field))
	if err := filter.ValidateString(s); err != nil {
		d.failf(MalformedPacket, "%s %v", field, err)
		return ""
	}

	return s
}

func (d *decoder) packetID() uint16 {
	id := d.uint16("packet identifier")
	if id == 0 { // [MQTT-2.2.1-3]
		d.failf(ProtocolError, "packet identifier is 0")
	}

	return id
}

// checkName fails with reason unless name is a valid topic name.
func (d *decoder) checkName(name string, reason Reason, field string) {
	if err := filter.ValidateName(name); err != nil {
		d.failf(reason, "invalid %s %.100q: %v", field, name, err)
	}
}

func (d *decoder) topicFilter() string {
	s := d.string("topic filter")
	if err := filter.ValidateFilter(s); err != nil {
		d.failf(MalformedPacket, "invalid topic filter %.100q: %v", s, err)
	}

	return s
}
