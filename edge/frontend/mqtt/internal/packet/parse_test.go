package packet

import (
	"io"
	"reflect"
	"slices"
	"strings"
	"testing"
)

func TestValidPacketsAreParsed(t *testing.T) {
	for _, c := range validPackets {
		if got, err := parse(c.version, c.wire); err != nil || !reflect.DeepEqual(got, c.want) {
			t.Errorf("%s:\n got %+v, %v\nwant %+v", c.name, got, err, c.want)
		}
	}
}

func TestRemainingLength(t *testing.T) {
	for wire, want := range map[string]int{ // the table in section 1.5.5
		"\x00": 0, "\x7f": 127, "\x80\x01": 128, "\xff\x7f": 16383, "\x80\x80\x01": 16384, "\xff\xff\x7f": 2097151,
		"\x80\x80\x80\x01": 2097152, "\xff\xff\xff\x7f": 268435455,
	} {
		h, err := ReadHeader(strings.NewReader("\x3d" + wire))
		if err != nil || h != (Header{TypePublish, 0x0D, want}) || h.Size() != 1+len(wire)+want || h.QoS() != 2 {
			t.Errorf("%x: got %+v, %v, want length %d", wire, h, err, want)
		}
	}

	for _, wire := range []string{"\x00\x00", "\x30\x80\x00", "\x30\xff\x80\x00", "\x30\x80\x80\x80\x80"} {
		if got := verdict(V5, wire); got != MalformedPacket {
			t.Errorf("%x: got %v", wire, got)
		}
	}

	for _, wire := range []string{"", "\x30", "\x30\x80"} {
		if _, err := ReadHeader(strings.NewReader(wire)); err != io.EOF {
			t.Errorf("%x: got %v, want the reader's error", wire, err)
		}
	}
}

func TestWrongHeaderFlagsAreMalformed(t *testing.T) {
	for _, c := range validPackets {
		if c.wire[0]>>4 == 3 {
			continue
		}

		for flags := range byte(16) {
			first := c.wire[0]&0xF0 | flags
			want := MalformedPacket
			if first == c.wire[0] || c.version == V31 {
				want = Success
			}

			if got := verdict(c.version, frame(first, bodyOf(c.wire))); got != want {
				t.Errorf("%s with flags %04b: got %v, want %v", c.name, flags, got, want)
			}
		}
	}
}

func TestEveryPublishFlagCombination(t *testing.T) {
	for _, v := range []Version{V311, V5} {
		for flags := range byte(16) {
			want := Success
			if slices.Contains([]byte{0b0110, 0b0111, 0b1110, 0b1111, 0b1000, 0b1001}, flags) {
				want = MalformedPacket
			}

			id := "\x00\x01"
			if flags&0b0110 == 0 {
				id = ""
			}

			if got := verdict(v, frame(0x30|flags, str("a"), id, "\x00")); got != want {
				t.Errorf("%v, flags %04b: got %v, want %v", v, flags, got, want)
			}
		}
	}
}

func TestEveryConnectFlagCombination(t *testing.T) {
	for _, v := range []Version{V31, V311, V5} {
		props := map[Version]string{V5: sized()}[v]
		for flags := range 256 {
			reserved := flags&1 != 0
			will := flags&4 != 0
			qos := flags >> 3 & 3
			retain := flags&32 != 0
			password := flags&64 != 0
			user := flags&128 != 0
			payload := props + str("c")
			if will {
				payload += props + str("w") + str("x")
			}

			payload += strings.Repeat(str("x"), flags>>6&1+flags>>7)
			want := Success
			badWillQoS := will && qos == 3
			lonePassword := v != V5 && password && !user
			strayWillFlags := !will && (qos != 0 || retain)
			forbiddenFlags := v != V31 && (reserved || strayWillFlags)
			if badWillQoS || lonePassword || forbiddenFlags {
				want = MalformedPacket
			}

			if got := verdict(v, connect(v, byte(flags), payload)); got != want {
				t.Errorf("%v, flags %08b: got %v, want %v", v, flags, got, want)
			}
		}
	}
}

func TestEverySubscriptionOptionsByte(t *testing.T) {
	for i := range 256 {
		options := string([]byte{byte(i)})
		want3 := Success
		want5 := Success
		if i > 2 {
			want3 = MalformedPacket
		}

		if i >= 0x40 {
			want5 = MalformedPacket
		} else if i&3 == 3 || i>>4 == 3 {
			want5 = ProtocolError
		}

		got3 := verdict(V311, frame(0x82, "\x00\x01", str("a"), options))
		got5 := verdict(V5, frame(0x82, "\x00\x01", sized(), str("a"), options))
		if got3 != want3 || got5 != want5 {
			t.Errorf("options %08b: got %v and %v, want %v and %v", i, got3, got5, want3, want5)
		}
	}
}

func TestEveryReasonCode(t *testing.T) {
	const published = "\x00\x10\x80\x83\x87\x90\x91\x97\x99"
	for start, valid := range map[string]string{
		"\x40\x03\x00\x01": published,
		"\x50\x03\x00\x01": published,
		"\x62\x03\x00\x01": "\x00\x92",
		"\x70\x03\x00\x01": "\x00\x92",
		"\xe0\x01":         "\x00\x04\x80\x81\x82\x83\x87\x89\x8b\x8c\x8d\x8e\x8f\x90\x93\x94\x95\x96\x97\x98\x99\x9a\x9b\x9c\x9d\x9e\x9f\xa0\xa1\xa2",
	} {
		for i := range 256 {
			wire := start + string([]byte{byte(i)})
			want := ProtocolError
			if strings.IndexByte(valid, byte(i)) >= 0 {
				want = Success
			}

			if got := verdict(V5, wire); got != want {
				t.Errorf("%x: got %v, want %v", wire, got, want)
			}

			if got := verdict(V311, wire); got != MalformedPacket {
				t.Errorf("%x in 3.1.1: got %v", wire, got)
			}
		}
	}
}

func TestWrongLengthsAreRejected(t *testing.T) {
	for _, c := range validPackets {
		body := bodyOf(c.wire)
		for n := range len(body) {
			got := verdict(c.version, frame(c.wire[0], body[:n]))
			if got != MalformedPacket && got != ProtocolError && c.minimal {
				t.Errorf("%s cut to %d bytes: got %v", c.name, n, got)
			}
		}

		if _, isPublish := c.want.(Publish); !isPublish {
			if got := verdict(c.version, frame(c.wire[0], body, "\x00\x00\x01")); got == Success {
				t.Errorf("%s with extra bytes is accepted", c.name)
			}
		}
	}
}

// propertyValues has a valid value for each property in section 2.2.2.2.
var propertyValues = map[byte]string{
	0x01: "\x01", 0x02: "\x00\x00\x00\x01", 0x03: str("a"), 0x08: str("a"), 0x09: str("a"), 0x0B: "\x80\x01",
	0x11: "\x00\x00\x00\x01", 0x12: str("a"), 0x13: "\x00\x01", 0x15: str("a"), 0x16: str("a"), 0x17: "\x01",
	0x18: "\x00\x00\x00\x01", 0x19: "\x01", 0x1A: str("a"), 0x1C: str("a"), 0x1F: str("a"), 0x21: "\x00\x01",
	0x22: "\x00\x01", 0x23: "\x00\x01", 0x24: "\x01", 0x25: "\x01", 0x26: str("a") + str("a"),
	0x27: "\x00\x00\x00\x01", 0x28: "\x01", 0x29: "\x01", 0x2A: "\x01",
}

// propertyLists has each place for a property list, with the identifiers that the standard allows there.
var propertyLists = map[string]struct {
	allowed string
	build   func(list string) string
}{
	"CONNECT": {
		"\x11\x15\x16\x17\x19\x21\x22\x26\x27",
		func(l string) string { return connect(V5, 0, l, str("c")) },
	},
	"will": {
		"\x01\x02\x03\x08\x09\x18\x26",
		func(l string) string { return connect(V5, 4, sized(), str("c"), l, str("w"), str("x")) },
	},
	"PUBLISH": {
		"\x01\x02\x03\x08\x09\x0b\x23\x26",
		func(l string) string { return frame(0x30, str("a"), l, "data") },
	},
	"PUBACK":      {"\x1f\x26", func(l string) string { return frame(0x40, "\x00\x01\x00", l) }},
	"PUBREC":      {"\x1f\x26", func(l string) string { return frame(0x50, "\x00\x01\x00", l) }},
	"PUBREL":      {"\x1f\x26", func(l string) string { return frame(0x62, "\x00\x01\x00", l) }},
	"PUBCOMP":     {"\x1f\x26", func(l string) string { return frame(0x70, "\x00\x01\x00", l) }},
	"SUBSCRIBE":   {"\x0b\x26", func(l string) string { return frame(0x82, "\x00\x01", l, str("a"), "\x00") }},
	"UNSUBSCRIBE": {"\x26", func(l string) string { return frame(0xA2, "\x00\x01", l, str("a")) }},
	"DISCONNECT":  {"\x11\x1c\x1f\x26", func(l string) string { return frame(0xE0, "\x00", l) }},
}

func TestEveryPropertyInEveryPacket(t *testing.T) {
	for place, c := range propertyLists {
		check := func(list string, want Reason) {
			t.Helper()
			if got := verdict(V5, c.build(list)); got != want {
				t.Errorf("%s with properties %.40x: got %v, want %v", place, list, got, want)
			}
		}
		for i := range 256 {
			id := byte(i)
			property := string([]byte{id}) + propertyValues[id]
			if strings.IndexByte(c.allowed, id) < 0 {
				check(sized(property), MalformedPacket)
				continue
			}

			once := Success
			twice := ProtocolError
			if id == 0x16 || (id == 0x0B && place == "PUBLISH") { // needs a method; only from a server
				once = ProtocolError
			} else if id == 0x26 {
				twice = Success
			}

			check(sized(property), once)
			check(sized(property, property), twice)

			for n := 1; n < len(property); n++ {
				check(sized(property[:n]), MalformedPacket)
			}
		}

		check("\x7f", MalformedPacket)
		check("\x80\x00", MalformedPacket)
		check("\xff\xff\xff\xff\x01", MalformedPacket)
		user := "\x26" + str("") + str("")
		check(sized(strings.Repeat(user, MaxUserProperties)), Success)
		tooMany := Success
		if strings.IndexByte(c.allowed, propPayloadFormat) >= 0 { // only those of a message are kept
			tooMany = QuotaExceeded
		}

		check(sized(strings.Repeat(user, MaxUserProperties+1)), tooMany)
	}
}

func withProperty(place, property string) string {
	return propertyLists[place].build(sized(property))
}

func TestInvalidStringsAreMalformedInEveryField(t *testing.T) {
	for text, want := range map[string]Reason{
		"ü\uFEFF": Success, "a\x00": MalformedPacket, "a\xff": MalformedPacket, "\xed\xa0\x80": MalformedPacket,
		"a\x1b": MalformedPacket, "\uFFFF": MalformedPacket,
	} {
		s := str(text)
		for field, wire := range map[string]string{
			"client identifier":     connect(V5, 0, sized(), s),
			"will topic":            connect(V5, 0x04, sized(), str("c"), sized(), s, str("")),
			"user name":             connect(V5, 0x80, sized(), str("c"), s),
			"topic name":            frame(0x30, s, sized()),
			"SUBSCRIBE filter":      frame(0x82, "\x00\x01", sized(), s, "\x00"),
			"UNSUBSCRIBE filter":    frame(0xA2, "\x00\x01", sized(), s),
			"authentication method": withProperty("CONNECT", "\x15"+s),
			"content type":          withProperty("will", "\x03"+s),
			"response topic":        withProperty("PUBLISH", "\x08"+s),
			"user property name":    withProperty("PUBLISH", "\x26"+s+str("")),
			"user property value":   withProperty("SUBSCRIBE", "\x26"+str("")+s),
			"reason string":         withProperty("PUBACK", "\x1f"+s),
			"server reference":      withProperty("DISCONNECT", "\x1c"+s),
		} {
			if got := verdict(V5, wire); got != want {
				t.Errorf("%s %q: got %v, want %v", field, text, got, want)
			}
		}
	}
}

func TestInvalidValuesHaveTheirReasonCode(t *testing.T) {
	for _, c := range []struct {
		wire string
		want Reason
		text string
	}{
		{withProperty("CONNECT", "\x21\x00\x00"), ProtocolError, "CONNECT: receive maximum is 0"},
		{withProperty("CONNECT", "\x27\x00\x00\x00\x00"), ProtocolError, "maximum packet size is 0"},
		{withProperty("CONNECT", "\x17\x02"), ProtocolError, "request problem information is 2"},
		{withProperty("CONNECT", "\x19\x02"), ProtocolError, "request response information is 2"},
		{withProperty("will", "\x08"+str("#")), ProtocolError, "response topic"},
		{connect(V5, 4, sized(), str("c"), sized(), str("a/+"), str("")), MalformedPacket, `will topic "a/+"`},
		{connect(V5, 4, sized(), str("c"), sized(), str(""), str("")), MalformedPacket, "is empty"},
		{withProperty("PUBLISH", "\x01\x02"), ProtocolError, "payload format indicator is 2"},
		{withProperty("PUBLISH", "\x08"+str("")), ProtocolError, "response topic"},
		{withProperty("PUBLISH", "\x23\x00\x00"), TopicAliasInvalid, "topic alias is 0"},
		{frame(0x30, str(""), sized("\x23\x00\x00")), TopicAliasInvalid, "topic alias is 0"},
		{frame(0x30, str(""), sized()), ProtocolError, "no topic alias"},
		{frame(0x30, str("a/#"), sized("\x23\x00\x01")), MalformedPacket, "wildcard"},
		{frame(0x30, str(strings.Repeat("/", 201)), sized()), MalformedPacket, "202 levels"},
		{frame(0x32, str("a"), "\x00\x00", sized()), ProtocolError, "PUBLISH: packet identifier is 0"},
		{frame(0x62, "\x00\x00"), ProtocolError, "PUBREL: packet identifier is 0"},
		{frame(0x82, "\x00\x00", sized(), str("a"), "\x00"), ProtocolError, "packet identifier is 0"},
		{frame(0xA2, "\x00\x00", sized(), str("a")), ProtocolError, "packet identifier is 0"},
		{withProperty("SUBSCRIBE", "\x0b\x00"), ProtocolError, "subscription identifier is 0"},
		{withProperty("SUBSCRIBE", "\x0b\x81\x00"), MalformedPacket, "subscription identifier"},
		{withProperty("SUBSCRIBE", "\x0b\x80\x80\x80\x80\x01"), MalformedPacket, "subscription identifier"},
		{frame(0x82, "\x00\x01", sized()), ProtocolError, "SUBSCRIBE: no topic filter"},
		{frame(0xA2, "\x00\x01", sized()), ProtocolError, "UNSUBSCRIBE: no topic filter"},
		{frame(0x82, "\x00\x01", sized(), str("a"), "\x00", str("a#"), "\x00"), MalformedPacket, `"a#"`},
		{frame(0x82, "\x00\x01", sized(), str("$share/g"), "\x00"), MalformedPacket, "shared subscription"},
		{frame(0x82, "\x00\x01", sized(), str("$share/g/a"), "\x04"), ProtocolError, "No Local"},
		{frame(0xA2, "\x00\x01", sized(), str("")), MalformedPacket, "is empty"},
	} {
		_, err := parse(V5, c.wire)
		if e, ok := err.(*Error); !ok || e.Reason != c.want || !strings.Contains(e.Error(), c.text) {
			t.Errorf("%.40x: got %v, want %v with %q", c.wire, err, c.want, c.text)
		}
	}
}

func TestRejectedConnectReportsItsVersion(t *testing.T) {
	for _, c := range []struct {
		wire    string
		version Version
		want    Reason
	}{
		{frame(0x10), 0, MalformedPacket},
		{frame(0x10, str("HTTP"), "\x04"), 0, ProtocolError},
		{frame(0x10, str("MQTT"), "\x03"), 0, UnsupportedProtocolVersion},
		{frame(0x10, str("MQTT"), "\x06"), 0, UnsupportedProtocolVersion},
		{frame(0x10, str("MQIsdp"), "\x04"), 0, UnsupportedProtocolVersion},
		{frame(0x10, str("MQIsdp"), "\x83"), V31, MalformedPacket},
		{frame(0x11, bodyOf(connect(V5, 0, sized(), str("c")))), V5, MalformedPacket},
	} {
		got, err := parse(0, c.wire)
		if e, ok := err.(*Error); !ok || e.Reason != c.want || !reflect.DeepEqual(got, Connect{Version: c.version}) {
			t.Errorf("%x: got %+v, %v, want %v, %v", c.wire, got, err, c.version, c.want)
		}
	}
}
