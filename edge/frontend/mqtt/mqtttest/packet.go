package mqtttest

import (
	"encoding/binary"
	"fmt"
	"slices"
)

// Version is the protocol level of a CONNECT packet.
type Version byte

// The protocol versions.
const (
	V31  Version = 3
	V311 Version = 4
	V5   Version = 5
)

// String returns the version as the standards write it, such as "3.1.1".
func (v Version) String() string {
	switch v {
	case V31:
		return "3.1"
	case V311:
		return "3.1.1"
	case V5:
		return "5.0"
	}

	return fmt.Sprintf("level %d", byte(v))
}

// Type is a control packet type.
type Type byte

// The packet types (MQTT 5.0, section 2.1.2).
const (
	CONNECT Type = iota + 1
	CONNACK
	PUBLISH
	PUBACK
	PUBREC
	PUBREL
	PUBCOMP
	SUBSCRIBE
	SUBACK
	UNSUBSCRIBE
	UNSUBACK
	PINGREQ
	PINGRESP
	DISCONNECT
	AUTH
)

// String returns the name of the type in the standards.
func (t Type) String() string {
	return [...]string{
		"reserved", "CONNECT", "CONNACK", "PUBLISH", "PUBACK", "PUBREC", "PUBREL", "PUBCOMP", "SUBSCRIBE",
		"SUBACK", "UNSUBSCRIBE", "UNSUBACK", "PINGREQ", "PINGRESP", "DISCONNECT", "AUTH",
	}[t&15]
}

// flags returns the fixed header flags of every type but PUBLISH.
func (t Type) flags() byte {
	if t == PUBREL || t == SUBSCRIBE || t == UNSUBSCRIBE {
		return 2
	}

	return 0
}

// PropertyID identifies a property of MQTT 5.0.
type PropertyID byte

// The properties (MQTT 5.0, section 2.2.2.2).
const (
	PayloadFormat              PropertyID = 0x01
	MessageExpiry              PropertyID = 0x02
	ContentType                PropertyID = 0x03
	ResponseTopic              PropertyID = 0x08
	CorrelationData            PropertyID = 0x09
	SubscriptionID             PropertyID = 0x0B
	SessionExpiry              PropertyID = 0x11
	AssignedClientID           PropertyID = 0x12
	ServerKeepAlive            PropertyID = 0x13
	AuthMethod                 PropertyID = 0x15
	AuthData                   PropertyID = 0x16
	RequestProblemInformation  PropertyID = 0x17
	WillDelay                  PropertyID = 0x18
	RequestResponseInformation PropertyID = 0x19
	ResponseInformation        PropertyID = 0x1A
	ServerReference            PropertyID = 0x1C
	ReasonString               PropertyID = 0x1F
	ReceiveMaximum             PropertyID = 0x21
	TopicAliasMaximum          PropertyID = 0x22
	TopicAlias                 PropertyID = 0x23
	MaximumQoS                 PropertyID = 0x24
	RetainAvailable            PropertyID = 0x25
	UserProperty               PropertyID = 0x26
	MaximumPacketSize          PropertyID = 0x27
	WildcardAvailable          PropertyID = 0x28
	SubscriptionIDAvailable    PropertyID = 0x29
	SharedAvailable            PropertyID = 0x2A
)

// encoding is the data type of a property.
type encoding int

const (
	asByte encoding = iota
	asUint16
	asUint32
	asVarint
	asString
	asBinary
	asPair
)

func (id PropertyID) encoding() encoding {
	switch id {
	case ServerKeepAlive, ReceiveMaximum, TopicAliasMaximum, TopicAlias:
		return asUint16
	case MessageExpiry, SessionExpiry, WillDelay, MaximumPacketSize:
		return asUint32
	case SubscriptionID:
		return asVarint
	case ContentType, ResponseTopic, AssignedClientID, AuthMethod, ResponseInformation, ServerReference, ReasonString:
		return asString
	case CorrelationData, AuthData:
		return asBinary
	case UserProperty:
		return asPair
	}

	return asByte
}

// Property is one property. Its ID decides which of the other fields apply.
type Property struct {
	ID   PropertyID
	Int  uint32 // integers of any width
	Key  string // the name of a user property
	Text string // strings, binary data and the value of a user property
}

// Int returns a property with an integer value.
func (id PropertyID) Int(n uint32) Property { return Property{ID: id, Int: n} }

// Text returns a property with a string or binary value.
func (id PropertyID) Text(s string) Property { return Property{ID: id, Text: s} }

// User returns a user property.
func User(key, value string) Property { return Property{ID: UserProperty, Key: key, Text: value} }

// Properties is a list of properties in wire order. Versions before 5.0 do not send it.
type Properties []Property

// Get returns the first property with the given ID.
func (ps Properties) Get(id PropertyID) (Property, bool) {
	if all := ps.All(id); len(all) > 0 {
		return all[0], true
	}

	return Property{}, false
}

// All returns the properties with the given ID, in order.
func (ps Properties) All(id PropertyID) Properties {
	return slices.DeleteFunc(slices.Clone(ps), func(p Property) bool { return p.ID != id })
}

// Subscription options of MQTT 5.0 (section 3.8.3.1), to be combined with a QoS.
const (
	NoLocal           byte = 1 << 2
	RetainAsPublished byte = 1 << 3
	RetainedIfNew     byte = 1 << 4
	RetainedNever     byte = 2 << 4
)

// Filter is a topic filter of a SUBSCRIBE or UNSUBSCRIBE packet.
type Filter struct {
	Topic   string
	Options byte // the QoS and the subscription options; UNSUBSCRIBE has none
}

// Packet is a control packet of any type. Fields that its type or version lacks are ignored.
type Packet struct {
	Type       Type
	ID         uint16 // packet identifier
	Reason     byte   // reason code, or the return code of a 3.x CONNACK
	Properties Properties

	// PUBLISH
	Topic, Payload string
	QoS            byte
	Dup, Retain    bool

	// CONNECT
	ClientID           string
	CleanStart         bool
	KeepAlive          uint16  // seconds
	UserName, Password string  // sent unless empty
	Will               *Packet // Topic, Payload, QoS, Retain and Properties apply
	Bridge             bool    // sets bit 7 of the protocol level, as a Mosquitto bridge does

	SessionPresent bool     // CONNACK
	Filters        []Filter // SUBSCRIBE and UNSUBSCRIBE
	Reasons        []byte   // SUBACK and UNSUBACK

	Size int // bytes on the wire; set by Decode
}

// String describes the packet for a test failure, with long values cut short.
func (p Packet) String() string {
	if p.Type == PUBLISH {
		return fmt.Sprintf("PUBLISH{topic %.80q payload %.40q qos %d id %d dup %t retain %t properties %.40v}",
			p.Topic, p.Payload, p.QoS, p.ID, p.Dup, p.Retain, p.Properties)
	}

	return fmt.Sprintf("%v{id %d reason %#x reasons [% x] properties %v}",
		p.Type, p.ID, p.Reason, p.Reasons, p.Properties)
}

// String describes the property for a test failure.
func (p Property) String() string {
	if p.ID.encoding() < asString {
		return fmt.Sprintf("%#x=%d", byte(p.ID), p.Int)
	}

	return fmt.Sprintf("%#x%s=%q", byte(p.ID), p.Key, p.Text)
}

// Encode returns the packet as a client sends it. It does not validate anything.
func (p Packet) Encode(v Version) []byte {
	var b []byte
	flags := p.Type.flags()
	switch p.Type {
	case CONNECT:
		b = p.appendConnect(b, v)
	case PUBLISH:
		flags = bit(p.Dup, 3) | p.QoS<<1 | bit(p.Retain, 0)
		b = appendString(b, p.Topic)
		if p.QoS > 0 {
			b = binary.BigEndian.AppendUint16(b, p.ID)
		}

		b = append(p.Properties.append(b, v), p.Payload...)
	case PUBACK, PUBREC, PUBREL, PUBCOMP:
		b = p.appendReason(binary.BigEndian.AppendUint16(b, p.ID), v)
	case SUBSCRIBE, UNSUBSCRIBE:
		b = p.Properties.append(binary.BigEndian.AppendUint16(b, p.ID), v)
		for _, f := range p.Filters {
			b = appendString(b, f.Topic)
			if p.Type == SUBSCRIBE {
				b = append(b, f.Options)
			}
		}
	case DISCONNECT, AUTH:
		b = p.appendReason(b, v)
	}

	return Frame(byte(p.Type)<<4|flags, b)
}

// Frame returns a packet with the given first byte and body, and the remaining length between them.
func Frame(first byte, body []byte) []byte {
	return append(binary.AppendUvarint([]byte{first}, uint64(len(body))), body...)
}

func (p Packet) appendConnect(b []byte, v Version) []byte {
	name := "MQTT"
	if v == V31 {
		name = "MQIsdp"
	}

	flags := bit(p.UserName != "", 7) | bit(p.Password != "", 6) | bit(p.CleanStart, 1)
	if p.Will != nil {
		flags |= bit(p.Will.Retain, 5) | p.Will.QoS<<3 | 1<<2
	}

	b = append(appendString(b, name), byte(v)|bit(p.Bridge, 7), flags)
	b = binary.BigEndian.AppendUint16(b, p.KeepAlive)
	b = appendString(p.Properties.append(b, v), p.ClientID)
	if p.Will != nil {
		b = appendString(appendString(p.Will.Properties.append(b, v), p.Will.Topic), p.Will.Payload)
	}

	for _, s := range []string{p.UserName, p.Password} {
		if s != "" {
			b = appendString(b, s)
		}
	}

	return b
}

// appendReason appends the reason code and the properties, or nothing where both are defaults.
func (p Packet) appendReason(b []byte, v Version) []byte {
	if v != V5 || (p.Reason == 0 && len(p.Properties) == 0) {
		return b
	}

	return p.Properties.append(append(b, p.Reason), v)
}

func (ps Properties) append(dst []byte, v Version) []byte {
	if v != V5 {
		return dst
	}

	var b []byte
	for _, p := range ps {
		b = append(b, byte(p.ID))
		switch p.ID.encoding() {
		case asByte:
			b = append(b, byte(p.Int))
		case asUint16:
			b = binary.BigEndian.AppendUint16(b, uint16(p.Int))
		case asUint32:
			b = binary.BigEndian.AppendUint32(b, p.Int)
		case asVarint:
			b = binary.AppendUvarint(b, uint64(p.Int))
		case asString, asBinary:
			b = appendString(b, p.Text)
		case asPair:
			b = appendString(appendString(b, p.Key), p.Text)
		}
	}

	return append(binary.AppendUvarint(dst, uint64(len(b))), b...)
}

func appendString(b []byte, s string) []byte {
	return append(binary.BigEndian.AppendUint16(b, uint16(len(s))), s...)
}

func bit(set bool, n int) byte {
	if set {
		return 1 << n
	}

	return 0
}
