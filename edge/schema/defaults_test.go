package schema

import (
	"errors"
	"testing"

	"wayside/edge"
)

// Pulsar 4.0.7 accepts an invalid default only in the first version of a topic's schema.
func TestLaterVersionNeedsValidDefaults(t *testing.T) {
	const point = `{"type":"record","name":"P","fields":[{"name":"x","type":"int"},{"name":"y","type":"int","default":0}]}`
	old := edge.Schema{Type: typeAvro, Data: []byte(`{"type":"record","name":"R","fields":[{"name":"a","type":"int"}]}`)}
	for _, c := range []struct {
		typ, value string
		valid      bool
	}{
		{`["long","null"]`, `null`, false},
		{`["null","long"]`, `null`, true},
		{`["long","null"]`, `5`, true},
		{`"int"`, `2147483648`, false},
		{`"long"`, `2147483648`, true},
		{`"long"`, `1.0`, false},
		{`"double"`, `1`, true},
		{`"double"`, `"NaN"`, true},
		{`"boolean"`, `"true"`, false},
		{`"bytes"`, `""`, true},
		{`{"type":"enum","name":"E","symbols":["A"]}`, `"A"`, true},
		{`{"type":"array","items":"int"}`, `[1,"x"]`, false},
		{`{"type":"array","items":"int"}`, `null`, false},
		{`{"type":"map","values":"int"}`, `{"k":null}`, false},
		{point, `{"x":1}`, true},
		{point, `{"y":1}`, false},
		{`"R"`, `{"a":1}`, false}, // expands infinitely
	} {
		next := edge.Schema{Type: typeAvro, Data: []byte(`{"type":"record","name":"R","fields":[{"name":"a","type":"int"},` +
			`{"name":"b","type":` + c.typ + `,"default":` + c.value + `}]}`)}
		if err := (Rules{}).Validate(&next); err != nil {
			t.Errorf("%s = %s as the first version: %v", c.typ, c.value, err)
		}
		for _, strategy := range []edge.SchemaStrategy{edge.Full, edge.Forward, edge.AlwaysCompatible} {
			for _, err := range []error{Rules{}.CheckCompatible(&next, []edge.Schema{old}, strategy), Rules{}.CheckCompatible(&old, []edge.Schema{next}, strategy)} {
				if c.valid && err != nil || !c.valid && !errors.Is(err, edge.ErrIncompatibleSchema) {
					t.Errorf("%s = %s, %s: error %v, want valid = %v", c.typ, c.value, strategy, err, c.valid)
				}
			}
		}
	}
}
