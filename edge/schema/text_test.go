package schema

import (
	"strings"
	"testing"

	"wayside/edge"
)

// The expected bytes are those of Pulsar 4.0.7's REST producer; "error" marks input that it would
// store as an empty or altered message.
func TestTextIsEncodedAsByTheJavaClient(t *testing.T) {
	const record = `{"type":"record","name":"R","fields":[{"name":"a","type":["null","int"]}]}`
	for _, c := range [][4]string{
		{"BOOLEAN", "", "TRUE", "\x01"},
		{"BOOLEAN", "", "1", "error"},
		{"INT32", "", "-2", "\xff\xff\xff\xfe"},
		{"INT8", "", "128", "error"},
		{"FLOAT", "", "21.5", "A\xac\x00\x00"},
		{"DOUBLE", "", "warm", "error"},
		{"INSTANT", "", "2026-01-02T03:04:05.006Z", "\x00\x00\x00\x00iW5\xa5\x00[\x8d\x80"},
		{"LOCAL_TIME", "", "03:04:05.5", "\x00\x00\n\v\xbb\x1a\x97\x00"},
		{"LOCAL_DATE_TIME", "", "1960-01-02T03:04:05", "\xff\xff\xff\xff\xff\xff\xf1\xbc\x00\x00\n\v\x9dM2\x00"},
		{"JSON", record, `{ "a": 1 }`, `{"a":1}`},
		{"JSON", record, `{`, "error"},
		{"AVRO", record, `{"a":{"int":-3}}`, "\x02\x05"},
		{"AVRO", record, `{"a":null}`, "\x00"},
		{"AVRO", record, `{"a":3}`, "error"},
		{"AVRO", record, `{"a":{"int":2147483648}}`, "error"},
		{"AVRO", record, `{"a":null,"b":1}`, "error"},
		{"AVRO", record, `{}`, "error"},
		{"AVRO", record, `{"a":null}` + strings.Repeat(" ", 32<<10), "error"},
		{
			"AVRO", `{"type":"map","values":{"type":"array","items":"bytes"}}`, `{"k":["\u00ff"]}`,
			"\x02\x02k\x02\x02\xff\x00\x00",
		},
		{"AVRO", `{"type":"fixed","name":"X","size":2}`, `"a"`, "error"},
	} {
		typ, _ := edge.SchemaTypeNumber(c[0])
		encoder, err := NewTextEncoder(&edge.Schema{Type: typ, Data: []byte(c[1])})
		if err != nil {
			t.Fatal(err)
		}

		got, err := encoder.Value(c[2])
		if err != nil {
			got = []byte("error")
		}

		if string(got) != c[3] {
			t.Errorf("%s %.40s = %q, %v, want %q", c[0], c[2], got, err, c[3])
		}
	}
}
