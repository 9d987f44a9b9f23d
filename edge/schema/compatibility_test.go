package schema

import (
	"encoding/base64"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/encoding/protowire"

	"wayside/edge"
	"wayside/edge/schema/internal/avro"
)

const (
	recA    = `{"type":"record","name":"R","fields":[{"name":"a","type":"int"}]}`
	recADoc = ` {"name":"R","doc":"x","type":"record","fields":[{"type":"int","name":"a"}]}`
	recAB   = `{"type":"record","name":"R","fields":[{"name":"a","type":"int"},{"name":"b","type":"string","default":""}]}`
	recABx  = `{"type":"record","name":"R","fields":[{"name":"a","type":"int"},{"name":"b","type":"string"}]}`
	recS    = `{"type":"record","name":"R","fields":[{"name":"a","type":"string"}]}`
)

func schemaOf(kind int32, data string) edge.Schema {
	return edge.Schema{Type: kind, Data: []byte(data)}
}

func TestStrategies(t *testing.T) {
	a := schemaOf(typeAvro, recA)
	ab := schemaOf(typeAvro, recAB)
	abx := schemaOf(typeAvro, recABx)
	s := schemaOf(typeAvro, recS)
	asJSON := schemaOf(typeJSON, recA)
	all := []edge.SchemaStrategy{
		edge.AlwaysIncompatible, edge.AlwaysCompatible, edge.Backward, edge.Forward, edge.Full,
		edge.BackwardTransitive, edge.ForwardTransitive, edge.FullTransitive,
	}
	// The last two columns have + (accepted) or - (rejected) for each strategy in all, as observed
	// on Pulsar 4.0.7.
	for _, c := range []struct {
		name           string
		have           []edge.Schema
		next           edge.Schema
		follows, reads string
	}{
		{"first version", nil, a, "++++++++", ""},
		{"identical", []edge.Schema{a}, a, "+++++ +++", "-+++++++"},
		{"added field with default", []edge.Schema{a}, ab, "-+++++++", "-+++++++"},
		{"added field without default", []edge.Schema{a}, abx, "-+-+--+-", "-+------"},
		{"changed field type", []edge.Schema{a}, s, "-+------", "-+------"},
		{"changed schema type", []edge.Schema{a}, asJSON, "-+------", "-+------"},
		{"compatible with the latest only", []edge.Schema{a, ab}, abx, "-++++-+-", "-++++-+-"},
	} {
		for i, strategy := range all {
			check := func(what, wants string, err error) {
				if wants = strings.ReplaceAll(wants, " ", ""); wants != "" && (err == nil) != (wants[i] == '+') {
					t.Errorf("%s %s under %s: %v", c.name, what, strategy, err)
				}

				if err != nil && !errors.Is(err, edge.ErrIncompatibleSchema) {
					t.Errorf("%s %s under %s: got %v, want ErrIncompatibleSchema", c.name, what, strategy, err)
				}
			}
			check("follows", c.follows, Checker{}.CheckCompatible(&c.next, c.have, strategy))
			if len(c.have) > 0 {
				check("reads", c.reads, Checker{}.CheckReadable(&c.next, c.have, strategy))
			}
		}
	}
}

func TestFind(t *testing.T) {
	versions := []edge.Schema{
		schemaOf(typeAvro, recA), schemaOf(typeAvro, recAB), schemaOf(typeString, ""), schemaOf(typeKeyValue, "x"),
	}
	for _, c := range []struct {
		s    edge.Schema
		want int
	}{
		{schemaOf(typeAvro, recAB), 1},
		{schemaOf(typeAvro, recADoc), 0},
		{schemaOf(typeJSON, recA), -1},
		{schemaOf(typeString, ""), 2},
		{schemaOf(typeString, "null"), -1},
		{schemaOf(typeAvro, "garbage"), -1},
		{
			edge.Schema{
				Type:       typeKeyValue,
				Data:       []byte("x"),
				Properties: map[string]string{"key.schema.type": "STRING"},
			},
			3,
		},
	} {
		if got := (Checker{}).Find(&c.s, versions); got != c.want {
			t.Errorf("Find(%d %s) = %d, want %d", c.s.Type, c.s.Data, got, c.want)
		}
	}
}

func TestValidate(t *testing.T) {
	for _, c := range []struct {
		s    edge.Schema
		good bool
	}{
		{schemaOf(typeNone, "anything"), true},
		{schemaOf(typeString, ""), true},
		{schemaOf(typeString, "null"), true},
		{schemaOf(typeString, "x"), false},
		{schemaOf(8, ""), true},
		{schemaOf(8, "x"), false},
		{schemaOf(typeLocalDateTime, ""), true},
		{schemaOf(typeAutoConsume, ""), false},
		{schemaOf(99, ""), false},
		{schemaOf(-1, ""), false},
		{schemaOf(typeAvro, `"int"`), true},
		{schemaOf(typeAvro, `["int","string"]`), false},
		{schemaOf(typeJSON, `["int","string"]`), true},
		{schemaOf(typeAvro, `{"type":"object"}`), false},
		{schemaOf(typeJSON, `{"type":"object","id":"x","properties":{}}`), true},
		{schemaOf(typeJSON, `{"nonsense":1}`), false},
		{schemaOf(typeProtobuf, recA), true},
		{schemaOf(typeProtobuf, `{"type":"object"}`), false},
		{schemaOf(typeAvro, recA+"{}"), false},
		{schemaOf(typeKeyValue, ""), false},
		{schemaOf(typeProtobufNative, "{}"), false},
	} {
		err := Checker{}.Validate(&c.s)
		if (err == nil) != c.good || (err != nil && !errors.Is(err, edge.ErrInvalidSchema)) {
			t.Errorf("%d %q: %v", c.s.Type, c.s.Data, err)
		}
	}
}

func TestLegacyJSONSchema(t *testing.T) {
	old := func(id, property string) edge.Schema {
		return schemaOf(typeJSON,
			fmt.Sprintf(`{"type":"object","id":%q,"properties":{%q:{"type":"integer"}}}`, id, property))
	}
	for _, c := range []struct {
		name      string
		had, next edge.Schema
		good      bool
	}{
		{"same id", old("urn:x", "a"), old("urn:x", "b"), true},
		{"different id", old("urn:x", "a"), old("urn:y", "a"), false},
		{"Avro after legacy", old("urn:x", "a"), schemaOf(typeJSON, recA), true},
		{"legacy after Avro", schemaOf(typeJSON, recA), old("urn:x", "a"), true},
	} {
		if err := (Checker{}).CheckCompatible(&c.next, []edge.Schema{c.had}, edge.Full); (err == nil) != c.good {
			t.Errorf("%s: %v", c.name, err)
		}
	}
}

func keyValueOf(keyType, key, valueType, value string) edge.Schema {
	data := binary.BigEndian.AppendUint32(nil, uint32(len(key)))
	data = binary.BigEndian.AppendUint32(append(data, key...), uint32(len(value)))

	return edge.Schema{Type: typeKeyValue, Data: append(data, value...), Properties: map[string]string{
		"key.schema.type": keyType, "value.schema.type": valueType, "kv.encoding.type": "SEPARATED",
	}}
}

func TestKeyValue(t *testing.T) {
	for _, c := range []struct {
		name      string
		had, next edge.Schema
		good      bool
	}{
		{"both compatible", keyValueOf("STRING", "", "AVRO", recA), keyValueOf("STRING", "", "AVRO", recAB), true},
		{"incompatible value", keyValueOf("STRING", "", "AVRO", recA), keyValueOf("STRING", "", "AVRO", recS), false},
		{"incompatible key", keyValueOf("AVRO", recA, "INT32", ""), keyValueOf("AVRO", recS, "INT32", ""), false},
		{"changed value type", keyValueOf("STRING", "", "AVRO", recA), keyValueOf("STRING", "", "JSON", recAB), false},
	} {
		for _, s := range []*edge.Schema{&c.had, &c.next} {
			if err := (Checker{}).Validate(s); err != nil {
				t.Errorf("%s: %v", c.name, err)
			}
		}

		if err := (Checker{}).CheckCompatible(&c.next, []edge.Schema{c.had}, edge.Full); (err == nil) != c.good {
			t.Errorf("%s: %v", c.name, err)
		}
	}

	bare := keyValueOf("STRING", "anything", "JSON", "nonsense")
	bare.Properties = nil
	for _, c := range []struct {
		s    edge.Schema
		good bool
	}{
		{bare, true}, // both parts default to BYTES
		{keyValueOf("STRING", "x", "INT32", ""), false}, {keyValueOf("STRING", "", "AVRO", "x"), false},
		{keyValueOf("ODD", "", "INT32", ""), false}, {keyValueOf("STRING", "", "KEY_VALUE", ""), false},
		{schemaOf(typeKeyValue, "\x00\x00\x00\x09x"), false}, {schemaOf(typeKeyValue, "\xff\xff\xff\xff"), false},
	} {
		if err := (Checker{}).Validate(&c.s); (err == nil) != c.good {
			t.Errorf("%q %v: %v", c.s.Data, c.s.Properties, err)
		}
	}
}

// nativeOf returns a schema whose only file, a.proto, defines my.pkg.Outer and my.pkg.Outer.Inner.
func nativeOf(root, file string, depends ...string) edge.Schema {
	bytesField := func(to []byte, number protowire.Number, value string) []byte {
		return protowire.AppendString(protowire.AppendTag(to, number, protowire.BytesType), value)
	}
	nested := bytesField(nil, fieldMessageName, "Inner")
	message := bytesField(bytesField(nil, fieldMessageName, "Outer"), fieldMessageNested, string(nested))
	f := bytesField(bytesField(nil, fieldFileName, "a.proto"), fieldFilePackage, "my.pkg")
	for _, d := range depends {
		f = bytesField(f, fieldFileDependency, d)
	}

	f = bytesField(f, fieldFileMessage, string(message))
	set := base64.StdEncoding.EncodeToString(bytesField(nil, fieldSetFile, string(f)))
	text, _ := json.Marshal(map[string]string{
		"fileDescriptorSet":      set,
		"rootMessageTypeName":    root,
		"rootFileDescriptorName": file,
	})

	return schemaOf(typeProtobufNative, string(text))
}

func TestProtobufNative(t *testing.T) {
	for _, c := range []struct {
		s    edge.Schema
		good bool
	}{
		{nativeOf("my.pkg.Outer", "a.proto"), true}, {nativeOf("my.pkg.Outer.Inner", "a.proto"), true},
		{nativeOf("my.pkg.Other", "a.proto"), false}, {nativeOf("my.pkg.Outer.Other", "a.proto"), false},
		{nativeOf("my.pkg.Outer", "b.proto"), false}, {nativeOf("my.pkg.Outer", "a.proto", "missing.proto"), false},
		{nativeOf("", "a.proto"), false}, {schemaOf(typeProtobufNative, `{"fileDescriptorSet":"!"}`), false},
		{
			schemaOf(typeProtobufNative,
				`{"fileDescriptorSet":"////","rootMessageTypeName":"x","rootFileDescriptorName":""}`),
			false,
		},
	} {
		if err := (Checker{}).Validate(&c.s); (err == nil) != c.good {
			t.Errorf("%s: %v", c.s.Data, err)
		}
	}

	outer := nativeOf("my.pkg.Outer", "a.proto")
	inner := nativeOf("my.pkg.Outer.Inner", "a.proto")
	again := outer
	again.Data = append([]byte(" "), outer.Data...)
	if err := (Checker{}).CheckCompatible(&again, []edge.Schema{outer}, edge.Full); err != nil {
		t.Error(err)
	}

	err := (Checker{}).CheckCompatible(&inner, []edge.Schema{outer}, edge.Full)
	if !errors.Is(err, edge.ErrIncompatibleSchema) {
		t.Errorf("changed root message: got %v, want ErrIncompatibleSchema", err)
	}
}

// hostile returns definitions of up to 128 KiB that are crafted to use much time or memory.
func hostile() map[string]string {
	const size = 100 << 10
	var fields, wide []string

	for i := range 1500 {
		fields = append(fields, fmt.Sprintf(
			`{"name":"f%d","type":["null",{"type":"record","name":"N%d","fields":[{"name":"x","type":"R"}]}]}`, i, i))
		wide = append(wide, fmt.Sprintf(`{"type":"record","name":"N%d","fields":[{"name":"x","type":"R"}]}`, i))
	}

	return map[string]string{
		"brackets":      strings.Repeat("[", size),
		"objects":       strings.Repeat(`{"type":`, size/8),
		"arrays":        strings.Repeat(`{"type":"array","items":`, size/30) + `"int"` + strings.Repeat("}", size/30),
		"arrays, fewer": strings.Repeat(`{"type":"array","items":`, 450) + `"int"` + strings.Repeat("}", 450),
		"a long string": `"` + strings.Repeat("x", size) + `"`,
		"many fields":   `{"type":"record","name":"R","fields":[` + strings.Join(fields, ",") + `]}`,
		"a wide union": `{"type":"record","name":"R","fields":[{"name":"u","type":[` +
			strings.Join(wide, ",") + `]}]}`,
		"numbers": `{"type":"record","name":"R","fields":[],"p":[` +
			strings.Repeat("1e99999999,", size/11) + `1]}`,
	}
}

func TestCraftedDefinitionsTakeBoundedTime(t *testing.T) {
	for name, text := range hostile() {
		for _, kind := range []int32{typeAvro, typeJSON, typeProtobufNative} {
			begin := time.Now()
			s := schemaOf(kind, text)
			had := schemaOf(kind, strings.Replace(text, `"R"`, `"Q"`, 1))
			_ = Checker{}.Validate(&s)
			_ = Checker{}.Find(&s, []edge.Schema{had})
			_ = Checker{}.CheckCompatible(&s, []edge.Schema{had}, edge.FullTransitive)
			if took := time.Since(begin); took > 10*time.Second { // normally a few hundred milliseconds
				t.Errorf("%s took %v", name, took)
			}
		}
	}
}

func FuzzChecker(f *testing.F) {
	for _, text := range []string{
		recA, recAB, `["int"]`, `{"type":"object"}`, "\x00\x00\x00\x00\x00\x00\x00\x00",
		`{"type":"enum","name":"E","symbols":["A"]}`,
	} {
		f.Add(int32(typeAvro), text, recA)
		f.Add(int32(typeKeyValue), text, text)
		f.Add(int32(typeProtobufNative), text, text)
	}

	f.Fuzz(func(t *testing.T, kind int32, one, two string) {
		a := schemaOf(kind, one)
		b := schemaOf(kind, two)
		if (Checker{}).Validate(&a) != nil || (Checker{}).Validate(&b) != nil {
			return
		}

		if (Checker{}).Find(&a, []edge.Schema{a}) != 0 {
			t.Error("Find does not match a definition with itself")
		}

		same := (Checker{}).Find(&a, []edge.Schema{b}) == 0
		err := (Checker{}).CheckCompatible(&a, []edge.Schema{b}, edge.Full)
		if same && err != nil && usesAvro(kind) && !errors.Is(err, avro.ErrTooComplex) {
			t.Errorf("equal definitions are incompatible: %v", err)
		}
	})
}

// Pulsar 4.0.7 accepts an invalid default only in the first version of a topic's schema.
func TestLaterVersionNeedsValidDefaults(t *testing.T) {
	const point = `{"type":"record","name":"P","fields":[{"name":"x","type":"int"},{"name":"y","type":"int","default":0}]}`
	old := edge.Schema{
		Type: typeAvro,
		Data: []byte(`{"type":"record","name":"R","fields":[{"name":"a","type":"int"}]}`),
	}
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
		next := edge.Schema{
			Type: typeAvro,
			Data: []byte(`{"type":"record","name":"R","fields":[{"name":"a","type":"int"},` +
				`{"name":"b","type":` + c.typ + `,"default":` + c.value + `}]}`),
		}
		if err := (Checker{}).Validate(&next); err != nil {
			t.Errorf("%s = %s as the first version: %v", c.typ, c.value, err)
		}

		for _, strategy := range []edge.SchemaStrategy{edge.Full, edge.Forward, edge.AlwaysCompatible} {
			for _, err := range []error{
				Checker{}.CheckCompatible(&next, []edge.Schema{old}, strategy),
				Checker{}.CheckCompatible(&old, []edge.Schema{next}, strategy),
			} {
				if (c.valid && err != nil) || (!c.valid && !errors.Is(err, edge.ErrIncompatibleSchema)) {
					t.Errorf("%s = %s, %s: error %v, want valid = %v", c.typ, c.value, strategy, err, c.valid)
				}
			}
		}
	}
}
