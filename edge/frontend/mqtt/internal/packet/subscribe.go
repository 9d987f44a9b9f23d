package packet

import (
	"encoding/binary"

	"wayside/edge/pattern/filter"
)

// Subscription is a topic filter with its options (section 3.8.3.1). Before MQTT 5.0 the only option
// is QoS.
type Subscription struct {
	Filter            string // includes the "$share/group/" prefix, if it has one
	QoS               byte
	RetainHandling    byte // send retained messages: 0 always, 1 for a new subscription, 2 never
	NoLocal           bool
	RetainAsPublished bool
}

// Subscribe is a SUBSCRIBE packet (section 3.8).
type Subscribe struct {
	ID             uint16
	SubscriptionID uint32         // 0 if absent
	Subscriptions  []Subscription // never empty
}

// The subscription options.
const (
	optionQoS               = 0x03
	optionNoLocal           = 0x04
	optionRetainAsPublished = 0x08
	optionRetainHandling    = 0x30
	optionReserved          = 0xC0
)

// ParseSubscribe parses a SUBSCRIBE packet.
func ParseSubscribe(v Version, h Header, body []byte) (Subscribe, error) {
	d := decoder{version: v, typ: TypeSubscribe, rest: body}
	d.checkFlags(h.Flags)
	s := Subscribe{ID: d.packetID(), SubscriptionID: d.properties(subscribeProperties).subscriptionID}
	if !d.more() { // [MQTT-3.8.3-2]
		d.failf(ProtocolError, "no topic filter")
	}

	for d.more() {
		s.Subscriptions = append(s.Subscriptions, d.subscription())
	}

	return result(&d, s)
}

func (d *decoder) subscription() Subscription {
	topic := d.topicFilter()
	options := d.byte("subscription options")
	s := Subscription{
		Filter:            topic,
		QoS:               options & optionQoS,
		RetainHandling:    options & optionRetainHandling >> 4,
		NoLocal:           options&optionNoLocal != 0,
		RetainAsPublished: options&optionRetainAsPublished != 0,
	}
	_, _, shared := filter.SplitShared(topic)
	switch {
	case options&optionReserved != 0, d.version != V5 && options > 2: // [MQTT-3.8.3-5], 3.1.1 [MQTT-3-8.3-4]
		d.failf(MalformedPacket, "invalid subscription options 0x%02X", options)
	case s.QoS == 3: // section 3.8.3.1
		d.failf(ProtocolError, "maximum QoS is 3")
	case s.RetainHandling == 3: // section 3.8.3.1
		d.failf(ProtocolError, "retain handling is 3")
	case s.NoLocal && shared: // [MQTT-3.8.3-4]
		d.failf(ProtocolError, "No Local is set on a shared subscription")
	}

	return s
}

// AppendSuback appends a SUBACK packet (section 3.9) with a granted QoS or a failure for each filter.
// Before MQTT 5.0 every failure is sent as 0x80.
func AppendSuback(dst []byte, v Version, id uint16, reasons []Reason) []byte {
	return appendReasons(dst, v, TypeSuback, id, reasons)
}

// Unsubscribe is an UNSUBSCRIBE packet (section 3.10).
type Unsubscribe struct {
	ID      uint16
	Filters []string // never empty
}

// ParseUnsubscribe parses an UNSUBSCRIBE packet.
func ParseUnsubscribe(v Version, h Header, body []byte) (Unsubscribe, error) {
	d := decoder{version: v, typ: TypeUnsubscribe, rest: body}
	d.checkFlags(h.Flags)
	u := Unsubscribe{ID: d.packetID()}
	d.properties(unsubscribeProperties)
	if !d.more() { // [MQTT-3.10.3-2]
		d.failf(ProtocolError, "no topic filter")
	}

	for d.more() {
		u.Filters = append(u.Filters, d.topicFilter())
	}

	return result(&d, u)
}

// AppendUnsuback appends an UNSUBACK packet (section 3.11). Before MQTT 5.0 it omits the reasons.
func AppendUnsuback(dst []byte, v Version, id uint16, reasons []Reason) []byte {
	if v != V5 {
		reasons = nil
	}

	return appendReasons(dst, v, TypeUnsuback, id, reasons)
}

func appendReasons(dst []byte, v Version, t Type, id uint16, reasons []Reason) []byte {
	if v == V5 {
		dst = binary.BigEndian.AppendUint16(appendHeader(dst, t, 3+len(reasons)), id)
		dst = append(dst, 0) // property length
	} else {
		dst = binary.BigEndian.AppendUint16(appendHeader(dst, t, 2+len(reasons)), id)
	}

	for _, r := range reasons {
		if v != V5 && r.Failed() {
			r = UnspecifiedError
		}

		dst = append(dst, byte(r))
	}

	return dst
}
