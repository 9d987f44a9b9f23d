package mqtttest

import (
	"bufio"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"unicode/utf8"
)

// ErrInvalid is wrapped by the error for a packet that a server must not send.
var ErrInvalid = errors.New("the server sent an invalid packet")

// Decode reads one packet that a server sent. It returns I/O errors unchanged, and an error that
// wraps [ErrInvalid] if the type, flags, lengths, strings, reason codes or properties are invalid.
func Decode(r *bufio.Reader, v Version) (Packet, error) {
	first, err := r.ReadByte()
	if err != nil {
		return Packet{}, err
	}

	var length []byte
	for len(length) == 0 || (len(length) < 4 && length[len(length)-1] >= 0x80) {
		b, err := r.ReadByte()
		if err != nil {
			return Packet{}, err
		}

		length = append(length, b)
	}

	d := decoder{version: v, rest: length}
	body := make([]byte, d.varint())
	if _, err := io.ReadFull(r, body); err != nil {
		return Packet{}, err
	}

	d.rest = body
	p := d.packet(Type(first>>4), first&15)
	p.Size = 1 + len(length) + len(body)
	d.require(len(d.rest) == 0, "trailing bytes")
	if d.problem != "" {
		return p, fmt.Errorf("%w: %s in %v: %02x % x % .64x", ErrInvalid, d.problem, p.Type, first, length, body)
	}

	return p, nil
}

// decoder consumes the body of a packet and remembers the first problem.
type decoder struct {
	version Version
	rest    []byte
	problem string
}

func (d *decoder) require(ok bool, problem string) {
	if !ok && d.problem == "" {
		d.problem = problem
	}
}

func (d *decoder) packet(t Type, flags byte) Packet {
	p := Packet{Type: t}
	d.require(t == PUBLISH || flags == t.flags(), "reserved flags")

	switch t {
	case CONNACK:
		ack := d.uint(1)
		if len(d.rest) == 1 && d.rest[0] == 1 {
			d.version = V311 // the refusal of a protocol version
		}

		p.SessionPresent = ack == 1
		p.Reason = d.reason(t)
		d.require(ack <= 1, "reserved acknowledge flags")
		d.require(p.Reason == 0 || !p.SessionPresent, "session present in a refusal")
		p.Properties = d.properties(t)
	case PUBLISH:
		p.Dup = flags&8 != 0
		p.QoS = flags >> 1 & 3
		p.Retain = flags&1 != 0
		d.require(p.QoS < 3, "QoS 3")
		d.require(p.QoS > 0 || !p.Dup, "DUP with QoS 0")
		p.Topic = d.string()
		if p.QoS > 0 {
			p.ID = d.id()
		}

		p.Properties = d.properties(t)
		p.Payload = string(d.take(len(d.rest)))
		_, aliased := p.Properties.Get(TopicAlias)
		d.require(p.Topic != "" || aliased, "empty topic name")
		d.require(!strings.ContainsAny(p.Topic, "+#"), "wildcard in the topic name")
	case PUBACK, PUBREC, PUBREL, PUBCOMP, DISCONNECT:
		if t == DISCONNECT {
			d.require(d.version == V5, "a type that only clients send")
		} else {
			p.ID = d.id()
		}

		if d.version == V5 && len(d.rest) > 0 {
			p.Reason = d.reason(t)
		}

		if len(d.rest) > 0 {
			p.Properties = d.properties(t)
		}
	case SUBACK, UNSUBACK:
		p.ID = d.id()
		p.Properties = d.properties(t)
		if t == SUBACK || d.version == V5 {
			d.require(len(d.rest) > 0, "no reason codes")

			for len(d.rest) > 0 {
				p.Reasons = append(p.Reasons, d.reason(t))
			}
		}
	case PINGRESP:
	default:
		d.require(false, "an unexpected type")
	}

	return p
}

func (d *decoder) take(n int) []byte {
	d.require(n <= len(d.rest), "a truncated field")
	n = min(n, len(d.rest))
	b := d.rest[:n]
	d.rest = d.rest[n:]

	return b
}

func (d *decoder) uint(width int) (n uint32) {
	for _, b := range d.take(width) {
		n = n<<8 | uint32(b)
	}

	return n
}

func (d *decoder) varint() (n uint32) {
	for shift := 0; shift < 28; shift += 7 {
		b := d.uint(1)
		n |= b & 0x7f << shift
		if b < 0x80 {
			d.require(b != 0 || shift == 0, "a variable byte integer that is not minimal")
			return n
		}
	}

	d.require(false, "a variable byte integer of more than 4 bytes")

	return 0
}

func (d *decoder) id() uint16 {
	id := d.uint(2)
	d.require(id != 0, "packet identifier 0")
	return uint16(id)
}

func (d *decoder) binary() string { return string(d.take(int(d.uint(2)))) }

func (d *decoder) string() string {
	s := d.binary()
	d.require(utf8.ValidString(s) && !strings.Contains(s, "\x00"), "a malformed string")
	return s
}

func (d *decoder) reason(t Type) byte {
	code := byte(d.uint(1))
	d.require(strings.IndexByte(reasonCodes(d.version, t), code) >= 0, "a reason code that the type does not have")
	return code
}

// reasonCodes returns the codes that a server may send in a packet type.
func reasonCodes(v Version, t Type) string {
	switch {
	case v != V5 && t == CONNACK:
		return "\x00\x01\x02\x03\x04\x05"
	case v != V5:
		return "\x00\x01\x02\x80"
	case t == CONNACK:
		return "\x00\x80\x81\x82\x83\x84\x85\x86\x87\x88\x89\x8a\x8c\x90\x95\x97\x99\x9a\x9b\x9c\x9d\x9f"
	case t == PUBACK || t == PUBREC:
		return "\x00\x10\x80\x83\x87\x90\x91\x97\x99"
	case t == PUBREL || t == PUBCOMP:
		return "\x00\x92"
	case t == SUBACK:
		return "\x00\x01\x02\x80\x83\x87\x8f\x91\x97\x9e\xa1\xa2"
	case t == UNSUBACK:
		return "\x00\x11\x80\x83\x87\x8f\x91"
	}

	return "\x00\x80\x81\x82\x83\x87\x89\x8b\x8c\x8d\x8e\x8f\x90\x93\x94\x95\x96\x97\x98\x99\x9a\x9b\x9c\x9d\x9e\x9f\xa0\xa1\xa2"
}

// propertyIDs returns the properties that a server may send in a packet type.
func propertyIDs(t Type) []PropertyID {
	switch t {
	case CONNACK:
		return []PropertyID{
			SessionExpiry, ReceiveMaximum, MaximumQoS, RetainAvailable, MaximumPacketSize, AssignedClientID,
			TopicAliasMaximum, ReasonString, UserProperty, WildcardAvailable, SubscriptionIDAvailable,
			SharedAvailable, ServerKeepAlive, ResponseInformation, ServerReference, AuthMethod, AuthData,
		}
	case PUBLISH:
		return []PropertyID{
			PayloadFormat, MessageExpiry, TopicAlias, ResponseTopic, CorrelationData, UserProperty,
			SubscriptionID, ContentType,
		}
	case DISCONNECT:
		return []PropertyID{ReasonString, UserProperty, ServerReference}
	}

	return []PropertyID{ReasonString, UserProperty}
}

func (d *decoder) properties(t Type) (ps Properties) {
	if d.version != V5 {
		return nil
	}

	list := decoder{rest: d.take(int(d.varint()))}
	var seen [256]bool
	for len(list.rest) > 0 {
		p := Property{ID: PropertyID(list.uint(1))}
		list.require(slices.Contains(propertyIDs(t), p.ID), "a property that the type does not have")
		list.require(!seen[p.ID] || p.ID == UserProperty || p.ID == SubscriptionID, "a repeated property")
		seen[p.ID] = true
		switch p.ID.encoding() {
		case asByte:
			p.Int = list.uint(1)
			list.require(p.Int <= 1, "a property that is neither 0 nor 1")
		case asUint16:
			p.Int = list.uint(2)
		case asUint32:
			p.Int = list.uint(4)
		case asVarint:
			p.Int = list.varint()
		case asString:
			p.Text = list.string()
		case asBinary:
			p.Text = list.binary()
		case asPair:
			p.Key = list.string()
			p.Text = list.string()
		}

		switch p.ID {
		case SubscriptionID, ReceiveMaximum, TopicAlias, MaximumPacketSize:
			list.require(p.Int != 0, "a property that must not be 0")
		}

		ps = append(ps, p)
	}

	d.require(list.problem == "", list.problem)

	return ps
}
