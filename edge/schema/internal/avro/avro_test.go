package avro

import (
	"strings"
	"testing"
)

func recordWith(fields string) string {
	return `{"type":"record","name":"R","namespace":"n","fields":[` + fields + `]}`
}

// The expected results are those of Avro 1.11.4, which Pulsar 4.0.7 uses.
func TestParseMatchesJava(t *testing.T) {
	number := func(text string) string { return recordWith(`{"name":"a","type":"double","default":"` + text + `"}`) }
	for _, c := range []struct {
		text string
		good bool
	}{
		{`/* c */ "int"`, true},
		{"// c\n\"int\"", true},
		{"// c\r\"int\"", true},
		{"// c\u2028\"int\"", false},
		{`/*/*/ "int"`, true},
		{`{"type":/*"}]*/"int", // x [` + "\n" + `"p":"//"}`, true},
		{`"int" // c`, false},
		{`"int" /* c */`, false},
		{"\"int\" // c\n", false},
		{`{"type":"int"} /* c */`, false},
		{`/*/ "int"`, false},
		{`{"type" / :"int"}`, false},
		{`//`, false},
		{"# c\n\"int\"", false},
		{`"int"}`, false},
		{"\"int\"\n ", true},
		{`{"type":"int","type":"string"}`, true},
		{`{"type":{"type":"int"}}`, false},
		{`{"type":["null","int"]}`, false},
		{``, false},
		{`null`, false},
		{`5`, false},
		{`{"type":"array"}`, false},
		{`{"type":"array","items":null}`, false},
		{`{"type":"array","items":[]}`, true},
		{`{"type":"array","items":["null",["int"]]}`, false},
		{`{"type":"array","items":["int","int"]}`, false},
		{`{"type":"array","items":["int",{"type":"int","p":1}]}`, false},
		{`{"type":"array","items":"int","aliases":5}`, true},
		{`{"type":"array","items":[{"type":"array","items":"int"},{"type":"fixed","name":"array","size":1}]}`, false},
		{`{"type":"array","items":["int",{"type":"fixed","name":"x.int","size":1}]}`, true},

		{`{"type":"fixed","name":"int","size":1}`, false},
		{`{"type":"fixed","name":"x.int","size":1}`, true},
		{`{"type":"record","name":"record","fields":[]}`, true},
		{`{"type":"fixed","name":".X","size":1}`, true},
		{`{"type":"fixed","name":"X.","size":1}`, false},
		{`{"type":"fixed","name":null,"size":1}`, false},
		{`{"type":"fixed","name":"X","namespace":5,"size":1}`, true},
		{`{"type":"fixed","name":"X","namespace":"a-b..","size":1}`, true},
		{`{"type":"fixed","name":"𐐀","size":1}`, false},
		{`{"type":"fixed","name":"ä٣","size":1}`, true},
		{`{"type":"fixed","name":"ʰaª","size":1}`, true},
		{`{"type":"fixed","name":"Ⅷ","size":1}`, false},
		{`{"type":"fixed","name":"X","size":-1}`, false},
		{`{"type":"fixed","name":"X","size":-0}`, true},
		{`{"type":"fixed","name":"X","size":1.0}`, false},
		{`{"type":"fixed","name":"X","size":"1"}`, false},
		{`{"type":"fixed","name":"X","size":2147483639}`, true},
		{`{"type":"fixed","name":"X","size":2147483640}`, false},
		{`{"type":"fixed","name":"X","size":1,"aliases":["a.b-c.d"]}`, true},
		{`{"type":"fixed","name":"X","size":1,"aliases":["a."]}`, false},
		{`{"type":"fixed","name":"X","size":1,"aliases":null}`, false},
		{`{"type":"enum","name":"E","symbols":["A","A"]}`, false},
		{`{"type":"enum","name":"E","symbols":["A"],"default":"B"}`, false},
		{`{"type":"enum","name":"E","symbols":["A"],"default":1}`, true},
		{`{"type":"enum","name":"E","symbols":["a.b"]}`, false},
		{`{"type":"enum","name":"E","symbols":[]}`, true},
		{`{"type":"enum","name":"E"}`, false},

		{recordWith(``), true},
		{`{"type":"error","name":"R","fields":[]}`, true},
		{`{"type":"record","name":"R"}`, false},
		{recordWith(`"a"`), false},
		{recordWith(`{"name":"a"}`), false},
		{recordWith(`{"name":"a.b","type":"int"}`), false},
		{recordWith(`{"name":"a","type":"int"},{"name":"a","type":"int"}`), false},
		{recordWith(`{"name":"a","type":"int"},{"name":"b","type":"int","aliases":["a"]}`), true},
		{recordWith(`{"name":"a","type":"int","aliases":null}`), false},
		{recordWith(`{"name":"a","type":"int","order":"DesCending"}`), true},
		{recordWith(`{"name":"a","type":"int","order":null}`), false},
		{recordWith(`{"name":"a","type":"int","order":""}`), false},
		{recordWith(`{"name":"a","type":"array","items":"int"}`), false},
		{`{"type":"record","name":"array","fields":[{"name":"a","type":["null","array"]}]}`, true},
		{
			recordWith(
				`{"name":"a","type":{"type":"enum","name":"E","namespace":"","symbols":[]}},{"name":"b","type":"E"}`),
			true,
		},
		{
			recordWith(
				`{"name":"a","type":{"type":"enum","name":"E","namespace":"","symbols":[]}},{"name":"b","type":{"type":"E"}}`),
			false,
		},
		{recordWith(`{"name":"a","type":{"type":"enum","name":"E","symbols":[]}},{"name":"b","type":"x.E"}`), false},
		{
			recordWith(
				`{"name":"a","type":{"type":"enum","name":"E","symbols":[]}},{"name":"b","type":{"type":"E","namespace":"x"}}`),
			true,
		},
		{
			recordWith(
				`{"name":"a","type":{"type":"fixed","name":".X","size":1}},{"name":"b","type":"X"},{"name":"c","type":".X"}`),
			true,
		},
		{
			recordWith(`{"name":"a","type":{"type":"fixed","name":".X","size":1}},{"name":"b","type":{"type":".X"}}`),
			true,
		},
		{
			recordWith(
				`{"name":"a","type":{"type":"enum","name":"E","symbols":["A"]}},{"name":"b","type":{"type":"enum","name":"E","symbols":["A"]}}`),
			false,
		},
		{recordWith(`{"name":"a","type":{"type":"enum","name":"R","symbols":["A"]}}`), false},
		{
			recordWith(
				`{"name":"a","type":{"type":"record","name":"E","namespace":"","fields":[{"name":"z","type":{"type":"enum","name":"F","symbols":[]}}]}},{"name":"b","type":"n.F"}`),
			false,
		},

		{number(" 1.5f "), true},
		{number("0x1p3"), true},
		{number("0x1p3d"), true},
		{number("0x1"), false},
		{number("0x1d"), false},
		{number("NaN"), true},
		{number("nan"), false},
		{number("NaNd"), false},
		{number("inf"), false},
		{number("-Infinity"), true},
		{number("1e999"), true},
		{number(".5"), true},
		{number("5."), true},
		{number("."), false},
		{number(""), false},
		{number("-"), false},
		{number("d"), false},
		{number("--1"), false},
		{number("1_0"), false},
		{number("abc"), false},
		{recordWith(`{"name":"a","type":["double"],"default":"abc"}`), true},
		{recordWith(`{"name":"a","type":"int","default":"abc"}`), true},
	} {
		if _, err := Parse([]byte(c.text)); (err == nil) != c.good {
			t.Errorf("%s: %v", c.text, err)
		}
	}
}

func TestEqualMatchesJava(t *testing.T) {
	property := func(value string) string { return `{"type":"int","p":` + value + `}` }
	field := func(more string) string { return recordWith(`{"name":"a","type":"double"` + more + `}`) }
	for _, c := range []struct {
		one, two string
		same     bool
	}{
		{property(`1.0`), property(`1.00`), true},
		{property(`1e1`), property(`10.0`), true},
		{property(`[1]`), property(`[1.0]`), false},
		{property(`0`), property(`-0`), true},
		{property(`0.0`), property(`-0.0`), false},
		{property(`1e400`), property(`1e500`), true},
		{property(`{"a":1,"b":2}`), property(`{"b":2,"a":1}`), true},
		{property(`1`), property(`"1"`), false},
		{property(`1000000000000000000000`), property(`1000000000000000000001`), false},
		{field(`,"default":"1.0"`), field(`,"default":1.0`), true},
		{field(`,"default":"Infinity"`), field(`,"default":1e999`), true},
		{field(`,"default":"NaN"`), field(`,"default":" -NaN"`), true},
		{field(`,"default":1`), field(`,"default":1.0`), false},
		{field(`,"default":null`), field(``), false},
		{field(`,"order":"ASCENDING"`), field(``), true},
		{field(`,"order":"ignore"`), field(``), false},
		{`{"type":"int","default":1}`, `"int"`, false},
		{`{"type":"int","order":1}`, `"int"`, false},
		{`{"type":"int","doc":"x"}`, `"int"`, true},
		{
			`{"type":"enum","name":"E","symbols":["A"],"default":"A"}`,
			`{"type":"enum","name":"E","symbols":["A"]}`,
			true,
		},
		{`{"type":"error","name":"E","fields":[]}`, `{"type":"record","name":"E","fields":[]}`, true},
	} {
		one, err := Parse([]byte(c.one))
		if err != nil {
			t.Fatal(err)
		}

		two, err := Parse([]byte(c.two))
		if err != nil {
			t.Fatal(err)
		}

		if Equal(one, two) != c.same {
			t.Errorf("Equal(%s, %s) = %v", c.one, c.two, !c.same)
		}
	}
}

func TestEqualSchemasAreCompatibleDespiteConflictingAliases(t *testing.T) {
	parsed, err := Parse([]byte(recordWith(`{"name":"a","type":"int"},{"name":"b","type":"int","aliases":["a"]}`)))
	if err == nil {
		err = NewBudget().CanRead(parsed, parsed)
	}

	if err != nil {
		t.Error(err)
	}
}

func TestParseErrorIncludesPath(t *testing.T) {
	text := recordWith(
		`{"name":"a","type":"int"},{"name":"b","type":{"type":"map","values":["null",{"type":"record","name":"S","fields":[{"name":"c","type":"Gone"}]}]}}`)
	_, err := Parse([]byte(text))
	const want = `record R: field b: values: branch 2: record S: field c: undefined type "Gone"`
	if err == nil || err.Error() != want {
		t.Errorf("got %v, want %s", err, want)
	}
}

func TestDepthIsBounded(t *testing.T) {
	for n, valid := range map[int]bool{maxDepth: true, maxDepth + 1: false} {
		text := strings.Repeat(`{"type":"array","items":`, n) + `"int"` + strings.Repeat("}", n)
		if _, err := Parse([]byte(text)); (err == nil) != valid {
			t.Errorf("depth %d: error %v", n, err)
		}
	}

	// Unterminated and repeated comments must take linear time.
	for _, text := range []string{
		strings.Repeat("/*", 1<<19), strings.Repeat("/**/", 1<<18), strings.Repeat("//\n", 1<<18),
		strings.Repeat("/", 1<<20),
	} {
		if _, err := Parse([]byte(text)); err == nil {
			t.Errorf("Parse(%.10s...) succeeded", text)
		}
	}
}
