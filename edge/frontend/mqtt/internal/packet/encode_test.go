package packet

import (
	"strings"
	"testing"
)

func encodePublish(v Version, p *Publish) []byte {
	return append(AppendPublishHeader(nil, v, p), p.Payload...)
}

func TestEncodersProduceTheBytesOfTheStandard(t *testing.T) {
	longID := strings.Repeat("x", 200)
	connack := Connack{
		SessionPresent:    true,
		AssignedClientID:  longID,
		SessionExpiry:     new(uint32),
		ReceiveMaximum:    1024,
		TopicAliasMaximum: 64,
		MaxPacketSize:     65536,
	}
	publish := Publish{Message: fullMessage, Dup: true, ID: 258, Alias: 3, SubscriptionID: 128}
	reasons := []Reason{Success, 2, NotAuthorized}
	for name, c := range map[string]struct {
		got  []byte
		want string
	}{
		"CONNACK 3.1":   {AppendConnack(nil, V31, &connack), "\x20\x02\x00\x00"},
		"CONNACK 3.1.1": {AppendConnack(nil, V311, &connack), "\x20\x02\x01\x00"},
		"CONNACK 5.0": {AppendConnack(nil, V5, &connack),
			frame(0x20, "\x01\x00", sized("\x11\x00\x00\x00\x00", "\x12"+str(longID), "\x21\x04\x00", "\x22\x00\x40",
				"\x27\x00\x01\x00\x00"))},
		"CONNACK 5.0 refusal": {
			AppendConnack(nil, V5, &Connack{SessionPresent: true, Reason: NotAuthorized}),
			"\x20\x03\x00\x87\x00",
		},
		"CONNACK unknown version": {
			AppendConnack(nil, 0, &Connack{Reason: UnsupportedProtocolVersion}), "\x20\x02\x00\x01",
		},
		"PUBLISH 3.1.1": {encodePublish(V311, &publish), frame(0x3D, str("a/b"), "\x01\x02", "\xff\x00")},
		"PUBLISH 5.0": {encodePublish(V5, &publish),
			frame(0x3D, str("a/b"), "\x01\x02",
				sized(messageProps, "\x0b\x80\x01", "\x23\x00\x03", userProps), "\xff\x00")},
		"PUBLISH with QoS 0": {
			encodePublish(V5, &Publish{Message: Message{Topic: "a"}, Dup: true, ID: 1}),
			"\x30\x04\x00\x01a\x00",
		},
		"PUBACK 5.0":         {AppendAck(nil, V5, Ack{TypePuback, 258, Success}), "\x40\x02\x01\x02"},
		"PUBREC 5.0 refusal": {AppendAck(nil, V5, Ack{TypePubrec, 1, QuotaExceeded}), "\x50\x04\x00\x01\x97\x00"},
		"PUBREL 3.1":         {AppendAck(nil, V31, Ack{TypePubrel, 1, Success}), "\x62\x02\x00\x01"},
		"PUBCOMP 3.1.1":      {AppendAck(nil, V311, Ack{TypePubcomp, 1, PacketIDNotFound}), "\x70\x02\x00\x01"},
		"SUBACK 3.1.1":       {AppendSuback(nil, V311, 1, reasons), "\x90\x05\x00\x01\x00\x02\x80"},
		"SUBACK 5.0":         {AppendSuback(nil, V5, 1, reasons), "\x90\x06\x00\x01\x00\x00\x02\x87"},
		"long SUBACK": {
			AppendSuback(nil, V5, 1, make([]Reason, 500)),
			frame(0x90, "\x00\x01\x00", strings.Repeat("\x00", 500)),
		},
		"UNSUBACK 3.1.1":    {AppendUnsuback(nil, V311, 1, []Reason{NoSubscriptionExisted}), "\xb0\x02\x00\x01"},
		"UNSUBACK 5.0":      {AppendUnsuback(nil, V5, 1, []Reason{NoSubscriptionExisted}), "\xb0\x04\x00\x01\x00\x11"},
		"DISCONNECT":        {AppendDisconnect(nil, SessionTakenOver), "\xe0\x01\x8e"},
		"appended PINGRESP": {AppendPingresp([]byte("x")), "x\xd0\x00"},
	} {
		if string(c.got) != c.want {
			t.Errorf("%s:\n got %x\nwant %x", name, c.got, c.want)
		}
	}
}

func TestRefusalsMapToReturnCodesOfVersion3(t *testing.T) {
	for reason, want := range map[Reason]byte{
		UnsupportedProtocolVersion: 1,
		ClientIDNotValid:           2,
		ServerUnavailable:          3,
		QuotaExceeded:              3,
		BadUserNameOrPassword:      4,
		NotAuthorized:              5,
	} {
		if got := AppendConnack(nil, V311, &Connack{Reason: reason})[3]; got != want {
			t.Errorf("%v: return code %d, want %d", reason, got, want)
		}
	}
}

func TestPublishSizeIsExactAcrossLengthBoundaries(t *testing.T) {
	filler := strings.Repeat("x", 16400)
	for _, v := range []Version{V311, V5} {
		for _, base := range []int{0, 16250} {
			for n := base; n < base+150; n++ {
				p := Publish{Message: fullMessage, ID: 1}
				p.ContentType = filler[:n%150]
				p.Payload = []byte(filler[:n])
				wire := encodePublish(v, &p)
				if got := PublishSize(v, &p); got != len(wire) || verdict(v, string(wire)) != Success {
					t.Fatalf("%v, payload of %d bytes: size %d, encoded %d", v, n, got, len(wire))
				}
			}
		}
	}
}

func TestEncodingAPublishDoesNotAllocate(t *testing.T) {
	buf := make([]byte, 0, 256)
	allocs := testing.AllocsPerRun(100, func() {
		p := Publish{Message: fullMessage, ID: 1}
		buf = AppendPublishHeader(buf[:0], V5, &p)
	})
	if allocs != 0 {
		t.Errorf("%v allocations", allocs)
	}
}

func TestValidateRejectsWhatAClientCouldNotParse(t *testing.T) {
	if err := fullMessage.Validate(); err != nil {
		t.Fatal(err)
	}

	long := strings.Repeat("x", 65536)
	for want, change := range map[string]func(*Message){
		"topic name is empty":          func(m *Message) { m.Topic = "" },
		"topic name contains":          func(m *Message) { m.Topic = "a/+" },
		"QoS is 3":                     func(m *Message) { m.QoS = 3 },
		"content type is 65536 bytes":  func(m *Message) { m.ContentType = long },
		"response topic name contains": func(m *Message) { m.ResponseTopic = "#" },
		"correlation data is 65536":    func(m *Message) { m.Correlation = []byte(long) },
		"1025 user properties":         func(m *Message) { m.User = make([]UserProperty, 1025) },
		"user property name":           func(m *Message) { m.User = []UserProperty{{"\xff", ""}} },
		`value of user property "k"`:   func(m *Message) { m.User = []UserProperty{{"k", "\x00"}} },
	} {
		m := fullMessage
		change(&m)
		if err := m.Validate(); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("got %v, want %q", err, want)
		}
	}
}
