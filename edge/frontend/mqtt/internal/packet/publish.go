package packet

import (
	"encoding/binary"
	"errors"
	"fmt"

	"wayside/edge/pattern/filter"
)

// Message is an application message: the part of a PUBLISH packet or will that the server forwards.
// The fields after Retain are MQTT 5.0 properties.
type Message struct {
	Topic   string
	Payload []byte
	QoS     byte
	Retain  bool

	UTF8          bool // Payload Format Indicator; this package does not check the payload against it
	HasExpiry     bool
	Expiry        uint32 // seconds
	ContentType   string // empty if absent
	ResponseTopic string // empty if absent
	Correlation   []byte // nil if absent
	User          []UserProperty

	// These are set if the property is present with its zero value. A server must forward that
	// unaltered too (MQTT-3.3.2-4, MQTT-3.3.2-20).
	NotUTF8, EmptyContentType bool
}

// Validate returns an error if m cannot be sent to a client.
func (m *Message) Validate() error {
	if err := filter.ValidateName(m.Topic); err != nil {
		return err
	}

	if m.QoS > 2 {
		return fmt.Errorf("QoS is %d, must be 0, 1 or 2", m.QoS)
	}

	if err := filter.ValidateString(m.ContentType); err != nil {
		return fmt.Errorf("content type %w", err)
	}

	if m.ResponseTopic != "" {
		if err := filter.ValidateName(m.ResponseTopic); err != nil {
			return fmt.Errorf("response %w", err)
		}
	}

	if len(m.Correlation) > filter.MaxLength {
		return fmt.Errorf("correlation data is %d bytes long; the limit is %d", len(m.Correlation), filter.MaxLength)
	}

	if len(m.User) > MaxUserProperties {
		return fmt.Errorf("message has %d user properties; the limit is %d", len(m.User), MaxUserProperties)
	}

	for _, u := range m.User {
		if err := filter.ValidateString(u.Key); err != nil {
			return fmt.Errorf("user property name %.100q %w", u.Key, err)
		}

		if err := filter.ValidateString(u.Value); err != nil {
			return fmt.Errorf("value of user property %.100q %w", u.Key, err)
		}
	}

	largest := Publish{Message: *m, SubscriptionID: MaxLength}
	if len(m.Payload) > MaxLength-largest.variableHeaderSize(V5) {
		return errors.New("message is larger than the largest MQTT packet")
	}

	return nil
}

// Publish is a PUBLISH packet (section 3.3).
type Publish struct {
	Message
	Dup            bool
	ID             uint16 // 0 with QoS 0
	Alias          uint16 // 0 if absent; with an alias, Topic may be empty
	SubscriptionID uint32 // 0 if absent; only a server sends it
}

// ParsePublish parses a PUBLISH packet from a client. The payload of the result is a part of body.
func ParsePublish(v Version, h Header, body []byte) (Publish, error) {
	d := decoder{version: v, typ: TypePublish, rest: body}
	qos := h.QoS()
	dup := h.Flags&flagDup != 0
	switch {
	case qos == 3: // [MQTT-3.3.1-4]
		d.failf(MalformedPacket, "QoS is 3")
	case qos == 0 && dup && v != V31: // [MQTT-3.3.1-2]
		d.failf(MalformedPacket, "DUP is set with QoS 0")
	}

	topic := d.string("topic name")
	var id uint16
	if qos > 0 {
		id = d.packetID()
	}

	props := d.properties(publishProperties)
	switch {
	case props.present.has(propSubscriptionID): // [MQTT-3.3.4-6]
		d.failf(ProtocolError, "a client must not send a subscription identifier")
	case topic != "":
		d.checkName(topic, MalformedPacket, "topic") // [MQTT-3.3.2-2]
	case props.topicAlias == 0: // section 3.3.2.1
		d.failf(ProtocolError, "topic name is empty and there is no topic alias")
	}

	p := Publish{Message: props.message, Dup: dup && qos > 0, ID: id, Alias: props.topicAlias}
	p.Topic = topic
	p.QoS = qos
	p.Retain = h.Flags&flagRetain != 0
	p.Payload = d.take(len(d.rest), "payload")

	return result(&d, p)
}

// PublishSize returns the size in bytes of the whole packet, with its payload.
func PublishSize(v Version, p *Publish) int {
	return Header{Length: p.variableHeaderSize(v) + len(p.Payload)}.Size()
}

// AppendPublishHeader appends all of a PUBLISH packet that precedes the payload. Before MQTT 5.0 it
// omits the properties. It allocates only to grow dst.
func AppendPublishHeader(dst []byte, v Version, p *Publish) []byte {
	first := byte(TypePublish)<<4 | p.QoS<<1
	if p.Dup && p.QoS > 0 { // [MQTT-3.3.1-2]
		first |= flagDup
	}

	if p.Retain {
		first |= flagRetain
	}

	dst = appendVarint(append(dst, first), p.variableHeaderSize(v)+len(p.Payload))
	dst = appendString(dst, p.Topic)
	if p.QoS > 0 {
		dst = binary.BigEndian.AppendUint16(dst, p.ID)
	}

	if v == V5 {
		dst = p.appendProperties(appendVarint(dst, p.propertiesSize()))
	}

	return dst
}

func (p *Publish) variableHeaderSize(v Version) int {
	n := 2 + len(p.Topic)
	if p.QoS > 0 {
		n += 2
	}

	if v == V5 {
		size := p.propertiesSize()
		n += varintSize(size) + size
	}

	return n
}

// propertiesSize returns the number of bytes that appendProperties appends.
func (p *Publish) propertiesSize() int {
	n := 0
	if p.UTF8 || p.NotUTF8 {
		n += 1 + 1
	}

	if p.HasExpiry {
		n += 1 + 4
	}

	if p.ContentType != "" || p.EmptyContentType {
		n += 1 + 2 + len(p.ContentType)
	}

	if p.ResponseTopic != "" {
		n += 1 + 2 + len(p.ResponseTopic)
	}

	if p.Correlation != nil {
		n += 1 + 2 + len(p.Correlation)
	}

	if p.SubscriptionID != 0 {
		n += 1 + varintSize(int(p.SubscriptionID))
	}

	if p.Alias != 0 {
		n += 1 + 2
	}

	for _, u := range p.User {
		n += 1 + 2 + len(u.Key) + 2 + len(u.Value)
	}

	return n
}

func (p *Publish) appendProperties(dst []byte) []byte {
	if p.UTF8 {
		dst = append(dst, propPayloadFormat, 1)
	} else if p.NotUTF8 {
		dst = append(dst, propPayloadFormat, 0)
	}

	if p.HasExpiry {
		dst = binary.BigEndian.AppendUint32(append(dst, propMessageExpiry), p.Expiry)
	}

	if p.ContentType != "" || p.EmptyContentType {
		dst = appendString(append(dst, propContentType), p.ContentType)
	}

	if p.ResponseTopic != "" {
		dst = appendString(append(dst, propResponseTopic), p.ResponseTopic)
	}

	if p.Correlation != nil {
		dst = appendString(append(dst, propCorrelationData), p.Correlation)
	}

	if p.SubscriptionID != 0 {
		dst = appendVarint(append(dst, propSubscriptionID), int(p.SubscriptionID))
	}

	if p.Alias != 0 {
		dst = binary.BigEndian.AppendUint16(append(dst, propTopicAlias), p.Alias)
	}

	for _, u := range p.User {
		dst = appendString(appendString(append(dst, propUser), u.Key), u.Value)
	}

	return dst
}

// Ack is a PUBACK, PUBREC, PUBREL or PUBCOMP packet (sections 3.4 to 3.7).
type Ack struct {
	Type   Type
	ID     uint16
	Reason Reason // only in MQTT 5.0
}

// ParseAck parses a PUBACK, PUBREC, PUBREL or PUBCOMP packet.
func ParseAck(v Version, h Header, body []byte) (Ack, error) {
	d := decoder{version: v, typ: h.Type, rest: body}
	d.checkFlags(h.Flags)
	a := Ack{Type: h.Type, ID: d.packetID(), Reason: d.optionalReason()}
	if d.more() {
		d.properties(ackProperties)
	}

	return result(&d, a)
}

// optionalReason reads a reason code that an MQTT 5.0 packet may omit if it is Success.
func (d *decoder) optionalReason() Reason {
	if d.version != V5 || !d.more() {
		return Success
	}

	r := Reason(d.byte("reason code"))
	if !r.validIn(d.typ) { // [MQTT-3.4.2-1], [MQTT-3.5.2-1], [MQTT-3.6.2-1], [MQTT-3.7.2-1], [MQTT-3.14.2-1]
		d.failf(ProtocolError, "reason code 0x%02X is not allowed here", byte(r))
	}

	return r
}

// AppendAck appends a PUBACK, PUBREC, PUBREL or PUBCOMP packet. Before MQTT 5.0 it omits the reason,
// so the client takes every acknowledgement as a success.
func AppendAck(dst []byte, v Version, a Ack) []byte {
	if v != V5 || a.Reason == Success {
		return binary.BigEndian.AppendUint16(appendHeader(dst, a.Type, 2), a.ID)
	}

	// The property length is optional here, but some clients ignore a reason code that comes without it.
	dst = binary.BigEndian.AppendUint16(appendHeader(dst, a.Type, 4), a.ID)

	return append(dst, byte(a.Reason), 0)
}
