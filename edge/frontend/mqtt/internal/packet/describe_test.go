package packet

import (
	"strings"
	"testing"
)

func TestDescribeHidesAPasswordInTheClientID(t *testing.T) {
	for _, c := range []struct{ id, password, want string }{
		{"pump-s3cr3t-key", "s3cr3t-key", `client_id:"pump-[redacted]"`},
		{"1234", "1234", `client_id:"[redacted]"`},
		{"pump1", "1", `client_id:"pump1"`}, // a coincidence
		{"pump1", "", `client_id:"pump1"`},
	} {
		body := bodyOf(connect(V311, 0xC2, str(c.id), str("user"), str(c.password)))
		text, _, ok := Describe(0, Header{Type: TypeConnect, Length: len(body)}, []byte(body), nil, true)
		if !ok || !strings.Contains(text, c.want) {
			t.Errorf("ID %q with password %q: got %s, want %s", c.id, c.password, text, c.want)
		}
	}
}

func TestDescribeHidesAUserNameWithoutPasswordInTheClientID(t *testing.T) {
	body := bodyOf(connect(V311, 0x82, str("pump-access-key"), str("access-key")))
	text, _, ok := Describe(0, Header{Type: TypeConnect, Length: len(body)}, []byte(body), nil, true)
	if !ok || !strings.Contains(text, `client_id:"pump-[redacted]"`) {
		t.Errorf("got %s", text)
	}
}

func TestDescribeNamesEveryFailureThatAClientCanSend(t *testing.T) {
	for r := UnspecifiedError; r != 0; r++ {
		text, _, ok := Describe(V5, Header{Type: TypeDisconnect, Length: 1}, []byte{byte(r)}, nil, false)
		if r.validIn(TypeDisconnect) && (!ok || strings.Contains(text, "reason code")) {
			t.Errorf("%#x is described as %q", byte(r), text)
		}
	}
}
