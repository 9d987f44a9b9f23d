package packet

import (
	"io"
	"reflect"
	"testing"

	"wayside/edge/pattern/filter"
)

// FuzzPacket checks that no input panics, that every rejection has a reason code for the client, and
// that whatever is accepted can be forwarded.
func FuzzPacket(f *testing.F) {
	for _, c := range validPackets {
		f.Add(byte(c.version), c.wire[0], bodyOf(c.wire))
	}

	f.Fuzz(func(t *testing.T, level, first byte, body string) {
		v := V31 + Version(level%3)
		checkPacket(t, v, frame(first, body))
		checkPacket(t, v, body) // reaches the errors of the fixed header
	})
}

func checkPacket(t *testing.T, v Version, wire string) {
	parsed, err := parse(v, wire)
	if err == io.EOF || err == io.ErrUnexpectedEOF || err == errNotFromClient {
		return
	}

	if err != nil {
		if e := err.(*Error); !e.Reason.Failed() || e.Text == "" || len(e.Text) > 2000 {
			t.Fatalf("unusable error: %v", e)
		}

		return
	}

	switch p := parsed.(type) {
	case Connect:
		if p.Will != nil {
			checkPublish(t, p.Version, Publish{Message: *p.Will, ID: min(uint16(p.Will.QoS), 1)})
		}
	case Publish:
		checkPublish(t, v, p)
	case Ack:
		if again, err := parse(v, string(AppendAck(nil, v, p))); err != nil || again != p {
			t.Fatalf("%+v became %+v, %v", p, again, err)
		}
	case Subscribe:
		for _, s := range p.Subscriptions {
			if filter.ValidateFilter(s.Filter) != nil || s.QoS > 2 || s.RetainHandling > 2 {
				t.Fatalf("accepted %+v", s)
			}
		}
	}
}

func checkPublish(t *testing.T, v Version, p Publish) {
	if err := p.Validate(); err != nil && (p.Topic != "" || p.Alias == 0) {
		t.Fatalf("accepted an invalid message: %v", err)
	}

	wire := encodePublish(v, &p)
	if size := PublishSize(v, &p); size != len(wire) {
		t.Fatalf("size %d, encoded %d", size, len(wire))
	}

	if again, err := parse(v, string(wire)); err != nil || !reflect.DeepEqual(again, p) {
		t.Fatalf("%+v became %+v, %v", p, again, err)
	}
}
