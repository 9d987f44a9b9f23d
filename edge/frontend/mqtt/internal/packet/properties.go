package packet

import (
	"bytes"
	"math"
)

// MaxUserProperties is the highest number of user properties in one message or will. The standard sets
// no limit.
const MaxUserProperties = 1024

// UserProperty is a name and a value. A name may appear more than once, and the order is significant.
type UserProperty struct {
	Key, Value string
}

// The identifiers of the properties that this package reads or writes (section 2.2.2.2).
const (
	propPayloadFormat       = 0x01
	propMessageExpiry       = 0x02
	propContentType         = 0x03
	propResponseTopic       = 0x08
	propCorrelationData     = 0x09
	propSubscriptionID      = 0x0B
	propSessionExpiry       = 0x11
	propAssignedClientID    = 0x12
	propAuthMethod          = 0x15
	propAuthData            = 0x16
	propRequestProblemInfo  = 0x17
	propWillDelay           = 0x18
	propRequestResponseInfo = 0x19
	propServerReference     = 0x1C
	propReasonString        = 0x1F
	propReceiveMaximum      = 0x21
	propTopicAliasMaximum   = 0x22
	propTopicAlias          = 0x23
	propUser                = 0x26
	propMaxPacketSize       = 0x27
)

// A propertySet has one bit for each property identifier.
type propertySet uint64

func (s propertySet) has(id byte) bool {
	return s>>id&1 != 0
}

// The properties that are allowed in each place.
const (
	messageProperties propertySet = 1<<propPayloadFormat | 1<<propMessageExpiry | 1<<propContentType |
		1<<propResponseTopic | 1<<propCorrelationData | 1<<propUser
	connectProperties propertySet = 1<<propSessionExpiry | 1<<propAuthMethod | 1<<propAuthData |
		1<<propRequestProblemInfo | 1<<propRequestResponseInfo | 1<<propReceiveMaximum |
		1<<propTopicAliasMaximum | 1<<propMaxPacketSize | 1<<propUser
	willProperties        propertySet = messageProperties | 1<<propWillDelay
	publishProperties     propertySet = messageProperties | 1<<propTopicAlias | 1<<propSubscriptionID
	ackProperties         propertySet = 1<<propReasonString | 1<<propUser
	subscribeProperties   propertySet = 1<<propSubscriptionID | 1<<propUser
	unsubscribeProperties propertySet = 1 << propUser
	disconnectProperties  propertySet = ackProperties | 1<<propSessionExpiry | 1<<propServerReference
)

// properties holds the values of a property list, or the defaults of absent properties. Properties
// that the server does not use are validated and only recorded in present.
type properties struct {
	present        propertySet
	message        Message // the fields that are properties
	subscriptionID uint32
	sessionExpiry  uint32
	willDelay      uint32
	maxPacketSize  uint32
	receiveMaximum uint16
	topicAlias     uint16
}

// properties reads a property list. Before MQTT 5.0 there is none, and it returns the defaults.
func (d *decoder) properties(allowed propertySet) properties {
	p := properties{receiveMaximum: math.MaxUint16}
	if d.version != V5 {
		return p
	}

	list := d.take(d.varint("property length"), "property list")
	after := d.rest
	for d.rest = list; d.more(); {
		switch id := d.byte("property identifier"); {
		case !allowed.has(id): // section 2.2.2.2
			d.failf(MalformedPacket, "property 0x%02X is not allowed here", id)
		case p.present.has(id) && id != propUser:
			d.failf(ProtocolError, "property 0x%02X appears more than once", id)
		case id == propUser && !allowed.has(propPayloadFormat): // only those of a message are kept
			d.string("user property name")
			d.string("user property value")
		default:
			p.present |= 1 << id
			d.property(id, &p)
		}
	}

	if d.err == nil {
		d.rest = after
	}

	return p
}

// property reads the value of one property into p.
func (d *decoder) property(id byte, p *properties) {
	m := &p.message
	switch id {
	case propPayloadFormat:
		m.UTF8 = d.bool("payload format indicator")
		m.NotUTF8 = !m.UTF8
	case propMessageExpiry:
		m.Expiry = d.uint32("message expiry interval")
		m.HasExpiry = true
	case propContentType:
		m.ContentType = d.string("content type")
		m.EmptyContentType = m.ContentType == ""
	case propResponseTopic:
		m.ResponseTopic = d.string("response topic")
		d.checkName(m.ResponseTopic, ProtocolError, "response topic") // [MQTT-3.3.2-14]
	case propCorrelationData:
		m.Correlation = bytes.Clone(d.binary("correlation data"))
	case propUser:
		if len(m.User) == MaxUserProperties {
			d.failf(QuotaExceeded, "more than %d user properties", MaxUserProperties)
			return
		}

		m.User = append(m.User, UserProperty{d.string("user property name"), d.string("user property value")})
	case propSubscriptionID:
		p.subscriptionID = uint32(d.varint("subscription identifier"))
		if p.subscriptionID == 0 { // section 3.8.2.1.2
			d.failf(ProtocolError, "subscription identifier is 0")
		}
	case propReceiveMaximum:
		p.receiveMaximum = d.uint16("receive maximum")
		if p.receiveMaximum == 0 { // section 3.1.2.11.3
			d.failf(ProtocolError, "receive maximum is 0")
		}
	case propMaxPacketSize:
		p.maxPacketSize = d.uint32("maximum packet size")
		if p.maxPacketSize == 0 { // section 3.1.2.11.4
			d.failf(ProtocolError, "maximum packet size is 0")
		}
	case propTopicAlias:
		p.topicAlias = d.uint16("topic alias")
		if p.topicAlias == 0 { // [MQTT-3.3.2-8], section 3.3.4
			d.failf(TopicAliasInvalid, "topic alias is 0")
		}
	case propSessionExpiry:
		p.sessionExpiry = d.uint32("session expiry interval")
	case propWillDelay:
		p.willDelay = d.uint32("will delay interval")
	case propAuthMethod:
		d.string("authentication method")
	case propAuthData:
		d.binary("authentication data")
	case propRequestProblemInfo:
		d.bool("request problem information")
	case propRequestResponseInfo:
		d.bool("request response information")
	case propServerReference:
		d.string("server reference")
	case propReasonString:
		d.string("reason string")
	case propTopicAliasMaximum:
		d.uint16("topic alias maximum")
	}
}
