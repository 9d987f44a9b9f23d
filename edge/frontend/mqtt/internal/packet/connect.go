package packet

import (
	"bytes"
	"encoding/binary"
)

// Connect is a CONNECT packet (section 3.1).
type Connect struct {
	Version    Version
	Bridge     bool   // the protocol level has bit 0x80 set, as from a Mosquitto bridge
	CleanStart bool   // Clean Session before MQTT 5.0
	KeepAlive  uint16 // seconds
	ClientID   string // may be empty; the server decides whether to accept that

	UserName                 string
	Password                 []byte
	HasUserName, HasPassword bool

	Will      *Message // nil if there is none
	WillDelay uint32   // seconds

	SessionExpiry  uint32 // seconds; always 0 before MQTT 5.0
	ReceiveMaximum uint16 // 65535 if absent
	MaxPacketSize  uint32 // bytes; 0 if absent
	HasAuthMethod  bool   // the client asks for enhanced authentication
}

// The connect flags (section 3.1.2.3).
const (
	connectReserved   = 0x01
	connectCleanStart = 0x02
	connectWill       = 0x04
	connectWillQoS    = 0x18
	connectWillRetain = 0x20
	connectPassword   = 0x40
	connectUserName   = 0x80
)

const bridgeBit = 0x80

// ParseConnect parses a CONNECT packet. With an error it returns only the Version, which is 0 unless
// the protocol name and level are supported.
func ParseConnect(h Header, body []byte) (Connect, error) {
	d := decoder{typ: TypeConnect, rest: body}
	var c Connect
	c.Version, c.Bridge = d.protocol()
	d.version = c.Version
	d.checkFlags(h.Flags)
	flags := d.connectFlags()
	c.CleanStart = flags&connectCleanStart != 0
	c.KeepAlive = d.uint16("keep alive")

	p := d.properties(connectProperties)
	c.SessionExpiry = p.sessionExpiry
	c.ReceiveMaximum = p.receiveMaximum
	c.MaxPacketSize = p.maxPacketSize
	c.HasAuthMethod = p.present.has(propAuthMethod)
	if p.present.has(propAuthData) && !c.HasAuthMethod { // section 3.1.2.11.10
		d.failf(ProtocolError, "authentication data without an authentication method")
	}

	c.ClientID = d.string("client identifier")
	if flags&connectWill != 0 {
		c.Will, c.WillDelay = d.will(flags)
	}

	// MQTT 3.1 allows the packet to end before credentials that its flags announce.
	if flags&connectUserName != 0 && (d.more() || c.Version != V31) {
		c.UserName = d.string("user name")
		c.HasUserName = true
	}

	if flags&connectPassword != 0 && (d.more() || c.Version != V31) {
		c.Password = bytes.Clone(d.binary("password"))
		c.HasPassword = true
	}

	if err := d.finish(); err != nil {
		return Connect{Version: c.Version}, err
	}

	return c, nil
}

// protocol reads the protocol name and level.
func (d *decoder) protocol() (v Version, bridge bool) {
	name := string(d.binary("protocol name"))
	level := d.byte("protocol level")
	v = Version(level &^ bridgeBit)
	switch {
	case name == "MQIsdp" && v == V31, name == "MQTT" && (v == V311 || v == V5):
		return v, level&bridgeBit != 0
	case name == "MQIsdp", name == "MQTT": // [MQTT-3.1.2-2]
		d.failf(UnsupportedProtocolVersion, "protocol %s level %d is not supported; use MQTT 3.1, 3.1.1 or 5.0",
			name, level)
	default: // [MQTT-3.1.2-1]
		d.failf(ProtocolError, "protocol name %.20q is not MQTT", name)
	}

	return 0, false
}

func (d *decoder) connectFlags() byte {
	flags := d.byte("connect flags")
	hasWill := flags&connectWill != 0
	switch {
	case hasWill && flags&connectWillQoS == connectWillQoS: // [MQTT-3.1.2-12]
		d.failf(MalformedPacket, "will QoS is 3")
	case d.version != V5 && flags&(connectUserName|connectPassword) == connectPassword: // 3.1.1 [MQTT-3.1.2-22]
		d.failf(MalformedPacket, "password without a user name")
	case d.version == V31: // MQTT 3.1 ignores unused flags.
	case flags&connectReserved != 0: // [MQTT-3.1.2-3]
		d.failf(MalformedPacket, "reserved connect flag is set")
	case !hasWill && flags&(connectWillQoS|connectWillRetain) != 0: // [MQTT-3.1.2-11], [MQTT-3.1.2-13]
		d.failf(MalformedPacket, "will QoS or will retain is set without a will")
	}

	return flags
}

func (d *decoder) will(flags byte) (will *Message, delay uint32) {
	p := d.properties(willProperties)
	m := p.message
	m.QoS = flags & connectWillQoS >> 3
	m.Retain = flags&connectWillRetain != 0
	m.Topic = d.string("will topic")
	d.checkName(m.Topic, MalformedPacket, "will topic")
	m.Payload = bytes.Clone(d.binary("will payload"))

	return &m, p.willDelay
}

// Connack is a CONNACK packet (section 3.2). The fields after Reason are MQTT 5.0 properties, and are
// omitted if they have their zero value.
type Connack struct {
	SessionPresent bool
	Reason         Reason

	AssignedClientID  string
	SessionExpiry     *uint32 // seconds
	ReceiveMaximum    uint16
	TopicAliasMaximum uint16
	MaxPacketSize     uint32 // bytes
}

// AppendConnack appends a CONNACK packet. For any version but 5.0, an unknown one included, it sends
// the MQTT 3 return code that is closest to the reason.
func AppendConnack(dst []byte, v Version, c *Connack) []byte {
	var flags byte
	if c.SessionPresent && c.Reason == Success && v != V31 { // [MQTT-3.2.2-6]; MQTT 3.1 has no such flag
		flags = 1
	}

	if v != V5 {
		return append(appendHeader(dst, TypeConnack, 2), flags, returnCode(c.Reason))
	}

	props := make([]byte, 0, 64)
	if c.SessionExpiry != nil {
		props = binary.BigEndian.AppendUint32(append(props, propSessionExpiry), *c.SessionExpiry)
	}

	if c.AssignedClientID != "" {
		props = appendString(append(props, propAssignedClientID), c.AssignedClientID)
	}

	if c.ReceiveMaximum != 0 {
		props = binary.BigEndian.AppendUint16(append(props, propReceiveMaximum), c.ReceiveMaximum)
	}

	if c.TopicAliasMaximum != 0 {
		props = binary.BigEndian.AppendUint16(append(props, propTopicAliasMaximum), c.TopicAliasMaximum)
	}

	if c.MaxPacketSize != 0 {
		props = binary.BigEndian.AppendUint32(append(props, propMaxPacketSize), c.MaxPacketSize)
	}

	dst = appendHeader(dst, TypeConnack, 2+varintSize(len(props))+len(props))
	dst = append(dst, flags, byte(c.Reason))

	return append(appendVarint(dst, len(props)), props...)
}

// returnCode returns the Connect Return code for r (3.1.1 section 3.2.2.3).
func returnCode(r Reason) byte {
	switch r {
	case Success:
		return 0
	case UnsupportedProtocolVersion:
		return 1
	case ClientIDNotValid:
		return 2
	case BadUserNameOrPassword:
		return 4
	case NotAuthorized, Banned, BadAuthenticationMethod:
		return 5
	}

	return 3 // server unavailable
}

// ParsePingreq checks a PINGREQ packet (section 3.12), which has no body.
func ParsePingreq(v Version, h Header) error {
	d := decoder{version: v, typ: TypePingreq}
	d.checkFlags(h.Flags)
	if h.Length != 0 {
		d.failf(MalformedPacket, "remaining length is %d, must be 0", h.Length)
	}

	return d.finish()
}

// AppendPingresp appends a PINGRESP packet (section 3.13).
func AppendPingresp(dst []byte) []byte {
	return appendHeader(dst, TypePingresp, 0)
}

// Disconnect is a DISCONNECT packet (section 3.14). It is the zero value before MQTT 5.0.
type Disconnect struct {
	Reason        Reason
	SessionExpiry *uint32 // seconds; nil if absent
}

// ParseDisconnect parses a DISCONNECT packet.
func ParseDisconnect(v Version, h Header, body []byte) (Disconnect, error) {
	d := decoder{version: v, typ: TypeDisconnect, rest: body}
	d.checkFlags(h.Flags)
	disconnect := Disconnect{Reason: d.optionalReason()}
	if d.more() {
		if p := d.properties(disconnectProperties); p.present.has(propSessionExpiry) {
			disconnect.SessionExpiry = new(p.sessionExpiry)
		}
	}

	return result(&d, disconnect)
}

// AppendDisconnect appends an MQTT 5.0 DISCONNECT packet. In earlier versions a server sends none.
// ServerUnavailable, which only CONNACK has, is sent as ServerBusy.
func AppendDisconnect(dst []byte, r Reason) []byte {
	if r == ServerUnavailable {
		r = ServerBusy
	}

	return append(appendHeader(dst, TypeDisconnect, 1), byte(r))
}
