package packet

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"strings"
)

// The tests build packets as strings, without the encoders and constants of the package.

func varint(n int) string {
	if n < 128 {
		return string([]byte{byte(n)})
	}

	return string([]byte{byte(n%128 + 128)}) + varint(n/128)
}

// str encodes a string or binary data.
func str(s string) string {
	return string([]byte{byte(len(s) / 256), byte(len(s))}) + s
}

// sized joins parts and prefixes their length, as for a property list.
func sized(parts ...string) string {
	s := strings.Join(parts, "")
	return varint(len(s)) + s
}

func frame(first byte, parts ...string) string {
	return string([]byte{first}) + sized(parts...)
}

// connect returns a CONNECT packet with a keep-alive of 60 seconds.
func connect(v Version, flags byte, parts ...string) string {
	name := "MQTT"
	if v&0x7F == V31 {
		name = "MQIsdp"
	}

	return frame(0x10, str(name), string([]byte{byte(v), flags, 0, 60}), strings.Join(parts, ""))
}

var errNotFromClient = errors.New("a client does not send this packet type")

// parse parses the first packet of wire.
func parse(v Version, wire string) (any, error) {
	r := strings.NewReader(wire)
	h, err := ReadHeader(r)
	if err != nil {
		return nil, err
	}

	if h.Length > r.Len() {
		return nil, io.ErrUnexpectedEOF
	}

	if want := len(wire) - r.Len() + h.Length; h.Size() != want {
		panic(fmt.Sprintf("Size() = %d, want %d", h.Size(), want))
	}

	body := []byte(wire[h.Size()-h.Length : h.Size()])
	defer clear(body) // reveals results that share memory with the input

	switch h.Type {
	case TypeConnect:
		return ParseConnect(h, body)
	case TypePublish:
		p, err := ParsePublish(v, h, body)
		p.Payload = bytes.Clone(p.Payload)
		return p, err
	case TypePuback, TypePubrec, TypePubrel, TypePubcomp:
		return ParseAck(v, h, body)
	case TypeSubscribe:
		return ParseSubscribe(v, h, body)
	case TypeUnsubscribe:
		return ParseUnsubscribe(v, h, body)
	case TypePingreq:
		return nil, ParsePingreq(v, h)
	case TypeDisconnect:
		return ParseDisconnect(v, h, body)
	}

	return nil, errNotFromClient
}

// verdict returns Success if wire is accepted, or else the reason for rejecting it.
func verdict(v Version, wire string) Reason {
	_, err := parse(v, wire)
	if err == nil {
		return Success
	}

	return err.(*Error).Reason
}

// bodyOf returns wire without its fixed header.
func bodyOf(wire string) string {
	h, _ := ReadHeader(strings.NewReader(wire))
	return wire[len(wire)-h.Length:]
}

var (
	messageProps = "\x01\x01" + "\x02\x00\x00\x01\x00" + "\x03" + str("text/plain") + "\x08" + str("reply") +
		"\x09" + str("\x00\xff")
	userProps   = "\x26" + str("k") + str("1") + "\x26" + str("") + str("") + "\x26" + str("k") + str("2")
	fullMessage = Message{
		Topic:         "a/b",
		Payload:       []byte("\xff\x00"),
		QoS:           2,
		Retain:        true,
		UTF8:          true,
		HasExpiry:     true,
		Expiry:        256,
		ContentType:   "text/plain",
		ResponseTopic: "reply",
		Correlation:   []byte("\x00\xff"),
		User:          []UserProperty{{"k", "1"}, {"", ""}, {"k", "2"}},
	}
)

// validPackets has each packet type in each version. minimal packets end with a required field, so that
// no prefix of their body is valid.
var validPackets = []struct {
	name    string
	version Version
	minimal bool
	wire    string
	want    any
}{
	{"CONNECT 3.1", V31, true, connect(V31, 0x02, str("c")),
		Connect{Version: V31, CleanStart: true, KeepAlive: 60, ClientID: "c", ReceiveMaximum: 65535}},
	{"CONNECT 3.1 without announced credentials", V31, true, connect(V31, 0xC0, str("c")),
		Connect{Version: V31, KeepAlive: 60, ClientID: "c", ReceiveMaximum: 65535}},
	{"CONNECT 3.1.1 from a bridge", V311, true, connect(0x84, 0, str("")),
		Connect{Version: V311, Bridge: true, KeepAlive: 60, ReceiveMaximum: 65535}},
	{"CONNECT 3.1.1 with empty fields", V311, true, connect(V311, 0xCC, str("c"), str("w"), str(""), str(""), str("")),
		Connect{Version: V311, KeepAlive: 60, ClientID: "c", HasUserName: true, HasPassword: true, Password: []byte{},
			Will: &Message{Topic: "w", QoS: 1, Payload: []byte{}}, ReceiveMaximum: 65535}},
	{"CONNECT 5.0 with only a password", V5, true, connect(V5, 0x40, sized(), str("c"), str("p")),
		Connect{
			Version:        V5,
			KeepAlive:      60,
			ClientID:       "c",
			HasPassword:    true,
			Password:       []byte("p"),
			ReceiveMaximum: 65535,
		}},
	{"CONNECT 5.0 with everything", V5, true, connect(V5, 0xF6,
		sized("\x11\xff\xff\xff\xff", "\x21\x00\x14", "\x27\x00\x01\x00\x00", "\x22\x00\x0a", "\x19\x01", "\x17\x00",
			userProps, "\x16"+str("\xff"), "\x15"+str("SCRAM")),
		str("c"), sized("\x18\x00\x00\x00\x05", messageProps, userProps), str("a/b"), str("\xff\x00"),
		str("u"), str("\x00p")),
		Connect{
			Version:        V5,
			CleanStart:     true,
			KeepAlive:      60,
			ClientID:       "c",
			UserName:       "u",
			Password:       []byte("\x00p"),
			HasUserName:    true,
			HasPassword:    true,
			Will:           &fullMessage,
			WillDelay:      5,
			SessionExpiry:  1<<32 - 1,
			ReceiveMaximum: 20,
			MaxPacketSize:  65536,
			HasAuthMethod:  true,
		}},

	{"PUBLISH 3.1 ignores DUP with QoS 0", V31, true, frame(0x38, str("a")),
		Publish{Message: Message{Topic: "a", Payload: []byte{}}}},
	{"PUBLISH 3.1.1", V311, false, frame(0x3A, str("a"), "\x01\x02", "data"),
		Publish{Message: Message{Topic: "a", QoS: 1, Payload: []byte("data")}, Dup: true, ID: 258}},
	{"PUBLISH 5.0 with only an alias", V5, true, frame(0x30, str(""), sized("\x23\x00\x07", "\x09"+str(""))),
		Publish{Message: Message{Payload: []byte{}, Correlation: []byte{}}, Alias: 7}},
	{
		"PUBLISH 5.0 with everything",
		V5,
		false,
		frame(0x35, str("a/b"), "\x00\x01", sized(userProps, messageProps), "\xff\x00"),
		Publish{Message: fullMessage, ID: 1},
	},

	{"PUBACK 3.1.1", V311, true, "\x40\x02\xff\xff", Ack{Type: TypePuback, ID: 65535}},
	{"PUBREC 3.1.1", V311, true, "\x50\x02\x00\x01", Ack{Type: TypePubrec, ID: 1}},
	{"PUBREL 3.1 with DUP", V31, true, "\x6a\x02\x00\x01", Ack{Type: TypePubrel, ID: 1}},
	{"PUBREL 3.1.1", V311, true, "\x62\x02\x00\x01", Ack{Type: TypePubrel, ID: 1}},
	{"PUBCOMP 3.1.1", V311, true, "\x70\x02\x00\x01", Ack{Type: TypePubcomp, ID: 1}},
	{"PUBACK 5.0 with properties", V5, false, frame(0x40, "\x00\x01\x10", sized("\x1f"+str("why"), userProps)),
		Ack{Type: TypePuback, ID: 1, Reason: NoMatchingSubscribers}},
	{
		"PUBREC 5.0 with only a reason", V5, false, "\x50\x03\x00\x01\x97",
		Ack{Type: TypePubrec, ID: 1, Reason: QuotaExceeded},
	},
	{"PUBREL 5.0 without a reason", V5, true, "\x62\x02\x00\x01", Ack{Type: TypePubrel, ID: 1}},
	{"PUBCOMP 5.0", V5, false, "\x70\x04\x00\x01\x92\x00", Ack{Type: TypePubcomp, ID: 1, Reason: PacketIDNotFound}},

	{"SUBSCRIBE 3.1 with DUP", V31, true, frame(0x8A, "\x00\x01", str("#"), "\x02"),
		Subscribe{ID: 1, Subscriptions: []Subscription{{Filter: "#", QoS: 2}}}},
	{"SUBSCRIBE 3.1.1", V311, true, frame(0x82, "\x00\x01", str("$share/g/+"), "\x01"),
		Subscribe{ID: 1, Subscriptions: []Subscription{{Filter: "$share/g/+", QoS: 1}}}},
	{
		"SUBSCRIBE 5.0",
		V5,
		false,
		frame(0x82, "\x00\x01", sized("\x0b\xff\xff\xff\x7f", userProps), str("a"), "\x25", str("b"), "\x1a"),
		Subscribe{ID: 1, SubscriptionID: 268435455, Subscriptions: []Subscription{
			{Filter: "a", QoS: 1, NoLocal: true, RetainHandling: 2},
			{Filter: "b", QoS: 2, RetainAsPublished: true, RetainHandling: 1},
		}},
	},
	{
		"UNSUBSCRIBE 3.1.1", V311, false, frame(0xA2, "\x00\x01", str("a"), str("#")),
		Unsubscribe{ID: 1, Filters: []string{"a", "#"}},
	},
	{
		"UNSUBSCRIBE 5.0", V5, true, frame(0xA2, "\x00\x01", sized(userProps), str("a")),
		Unsubscribe{ID: 1, Filters: []string{"a"}},
	},

	{"PINGREQ 3.1.1", V311, true, "\xc0\x00", nil},
	{"PINGREQ 5.0", V5, true, "\xc0\x00", nil},
	{"DISCONNECT 3.1.1", V311, true, "\xe0\x00", Disconnect{}},
	{"DISCONNECT 5.0 without a reason", V5, true, "\xe0\x00", Disconnect{}},
	{"DISCONNECT 5.0 with only a reason", V5, false, "\xe0\x01\x04", Disconnect{Reason: DisconnectWithWill}},
	{"DISCONNECT 5.0 with properties", V5, false, frame(0xE0, "\x00", sized("\x11\x00\x00\x00\x00", "\x1f"+str("bye"))),
		Disconnect{SessionExpiry: new(uint32)}},
}
