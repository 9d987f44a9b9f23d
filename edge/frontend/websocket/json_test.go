package websocket

import (
	"bytes"
	"encoding/base64"
	"encoding/json"
	"fmt"
	"math"
	"math/rand/v2"
	"reflect"
	"strings"
	"testing"

	"google.golang.org/protobuf/proto"

	"wayside/edge"
	"wayside/edge/admin/rest"
	"wayside/wire"
	"wayside/wire/pulsarpb"
)

// oddObject returns a JSON object with repeated, unknown and mistyped fields. Some are damaged.
func oddObject(r *rand.Rand) string {
	pick := func(choices ...string) string { return choices[r.IntN(len(choices))] }
	space := func() string { return pick("", "", "", " ", "\r\n\t") }
	var fields []string
	for range r.IntN(5) {
		name := pick("payload", "payload", "context", "key", "eventTime", "type", "messageId", "messageId", "PAYLOAD",
			`pay\u006coad`, "", "properties", "deliverAt", "permitMessages", "replicationClusters")
		value := pick(`"YQ=="`, `"YQ=="`, `"a b"`, `""`, `"}"`, "\"\x7f\"", `"é"`, `"a\/b"`, `"a\"b"`, "\"a\nb\"",
			"null", "7", "true", `["a"]`, `{"payload":"Yg=="}`)
		fields = append(fields, space()+`"`+name+`"`+space()+":"+space()+value+space())
	}

	text := space() + "{" + strings.Join(fields, ",") + "}" + space()
	at := r.IntN(len(text))
	switch r.IntN(8) {
	case 0:
		return text[:at]
	case 1:
		return text[:at] + text[at+1:]
	case 2:
		return text[:at+1] + pick(",", ":", `"`, "{", "}", `\`, "\f", "\x00", "x") + text[at+1:]
	}

	return text
}

func TestUnmarshalAgreesWithEncodingJSON(t *testing.T) {
	r := rand.New(rand.NewPCG(1, 2))
	for range 20_000 {
		text := oddObject(r)
		for _, pair := range [][2]object{{new(producerMessage), new(producerMessage)}, {new(command), new(command)}} {
			err := unmarshal([]byte(text), pair[0])
			want := json.Unmarshal([]byte(text), pair[1])
			if fmt.Sprint(err) != fmt.Sprint(want) || (err == nil && !reflect.DeepEqual(pair[0], pair[1])) {
				t.Fatalf("%q: got %+v, %v, want %+v, %v", text, pair[0], err, pair[1], want)
			}
		}
	}
}

func TestWriteStringAgreesWithEncodingJSON(t *testing.T) {
	for c := range 256 {
		for _, text := range []string{string([]byte{byte(c)}), "a" + string(rune(c)) + "\u2028<b"} {
			var out output
			out.writeString([]byte(text))
			if want, _ := rest.Marshal(text); !bytes.Equal(out.buf, want) {
				t.Errorf("%q: got %s, want %s", text, out.buf, want)
			}
		}
	}
}

func TestMessageIDAgreesWithProtobuf(t *testing.T) {
	for id, m := range map[messageID]*pulsarpb.MessageIdData{
		{edge.Earliest, -1, -1, 0}: {
			LedgerId: new(uint64(math.MaxUint64)), EntryId: new(uint64(math.MaxUint64)), BatchSize: new(int32(0)),
		},
		{edge.Position{Ledger: 1 << 40, Entry: 0}, 0, 0, 300}: {
			LedgerId: new(uint64(1 << 40)), EntryId: new(uint64(0)),
			Partition: new(int32(0)), BatchIndex: new(int32(0)), BatchSize: new(int32(300)),
		},
	} {
		if want, err := proto.Marshal(m); err != nil || !bytes.Equal(id.appendTo(nil), want) {
			t.Errorf("%+v: got %x, want %x, %v", id, id.appendTo(nil), want, err)
		}
	}
}

func TestTextOfAnswersAndMessages(t *testing.T) {
	id := messageID{edge.Position{Ledger: 1, Entry: 2}, -1, -1, 0}
	payload := bytes.Repeat([]byte("abcde"), 200)
	m := &wire.SingleMessage{
		Payload: payload, EventTime: 1500, HasKey: true, Key: []byte(`k"`),
		Properties: []wire.Property{{Key: []byte("a"), Value: []byte("é")}, {Key: []byte("b")}},
	}
	var ok, failed, message output
	writeAck(&ok, &producerAck{Result: resultOK, MessageID: id, Context: new(scalar)})
	writeAck(&failed, &producerAck{Result: resultFailed, ErrorMsg: `a "b"`})
	writeMessage(&message, id, &edge.Delivery{Redelivered: 3}, m)

	for _, c := range [][2]string{
		{string(ok.buf), `{"result":"ok","messageId":"CAEQAjAA","context":"","errorCode":0,"schemaVersion":0}`},
		{string(failed.buf), `{"result":"send-error:8","errorMsg":"a \"b\"","errorCode":0,"schemaVersion":0}`},
		{string(message.buf), `{"messageId":"CAEQAjAA","payload":"` + base64.StdEncoding.EncodeToString(payload) +
			`","properties":{"a":"é","b":""},"publishTime":"1970-01-01T00:00:00Z","redeliveryCount":3,` +
			`"eventTime":"1970-01-01T00:00:01.5Z","key":"k\""}`},
	} {
		if c[0] != c[1] {
			t.Errorf("got %s, want %s", c[0], c[1])
		}
	}
}
