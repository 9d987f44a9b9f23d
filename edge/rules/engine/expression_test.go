package engine

import (
	"bytes"
	"encoding/json"
	"errors"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"
)

func TestExpressionsGiveTheSameResultOnEveryPlatform(t *testing.T) {
	const payload = `{"n":7,"s":" Ab,c ","list":[3,1,2],"id":9007199254740993,"edge":9007199254740992,"far":1e999,"x":0.1}`
	for source, want := range map[string]string{
		"86400000 * 30":                       "2592000000",
		"2147483647 + 1":                      "2147483648",
		"len(text) * 2147483647 > 2147483647": "true",
		"[7 / 2, value.n % 4, 7.5 % 2, 1.7e12 % 7, 2 ** 10]": "[3.5,3,1.5,1,1024]",
		"value.x * 10 - 1": "0", // a fused multiply-add gives 5.6e-17
		"[round(2.5), round(-0.04, 1), round(1234, -2), round(1.005, 15), round(1e300, 15)]":  "[3,0,1200,1.005,1e+300]",
		"[abs(-2), ceil(1.2), floor(-1.2), float(' 2.5'), float(3)]":                          "[2,2,-2,2.5,3]",
		"[min(value.list), max(value.list, 9), sum(value.list), mean(1, 2), sum([])]":         "[1,9,6,1.5,0]",
		"[len('äb'), len(value.list), len({a: 1})]":                                           "[2,3,1]",
		"[lower(value.s), value.s | trim() | upper(), trim(value.s, ' c')]":                   `[" ab,c ","AB,C","Ab,"]`,
		"split(value.s, ',')[1] + string(value.n) + string(value.list)":                       `"c 7[3,1,2]"`,
		"[value.list[0], value.list[-1], value.list[value.n - 6], value.list[1:], text[2:3]]": `[3,2,1,[1,2],"n"]`,
		"[0 < value.list[1] % 2 < 2, value.n in [6, 7], 'n' in value, value.s matches '^ A']": "[true,true,true,true]",
		"[value.missing ?? 0, value.a?.b ?? 1, properties.missing ?? 2, value.missing]":       "[0,1,2,null]",
		"value.n > 5 ? 'high' : 'low'":                                                        `"high"`,
		"[value.id, value.far, string(value.id), float(value.id), value.edge - 1]":            `[9007199254740993,1e999,"9007199254740993",9007199254740992,9007199254740991]`,
		`{b: "<\"\\\n\x01", a: 1e-9}`:                                                         `{"a":1e-09,"b":"<\"\\\n\u0001"}`,

		"value.id + 1":          "select: invalid operation: a number above 2^53 (float() rounds it) + float64 (1:10)",
		"abs(value.id)":         "select: abs: expected a number, got a number above 2^53 (float() rounds it) (1:1)",
		"value.s * 1000":        "select: invalid operation: string * float64 (1:9)",
		"value.n / 0":           "select: the result is NaN or infinite",
		"value.n % 0":           "select: division by zero (1:9)",
		"value.list[0.5]":       "select: expected a whole number below 2^31, got 0.5 (1:12)",
		"value.list[4e9]":       "select: expected a whole number below 2^31, got 4e+09 (1:12)",
		"float('NaN')":          `select: float: "NaN" is not a finite number (1:1)`,
		"max([])":               "select: max: the list is empty (1:1)",
		"upper(value.n)":        "select: upper: expected a string, got a number (1:1)",
		"'ä'[0:1]":              "select: a string is not valid UTF-8",
		"round(1, value.n * 9)": "select: round: digits must be between -15 and 15, got 63 (1:1)",
	} {
		var r recorder
		New(mustCompile(t, Rule{Select: source})).Process(Message{Payload: []byte(payload)}, &r)
		got := r.outputs[0].Rejected
		if got == "" {
			got = string(r.outputs[0].Payload)
		}

		if got != want {
			t.Errorf("%s\n got %s\nwant %s", source, got, want)
		}
	}
}

func TestCompileLocatesMistakes(t *testing.T) {
	window := func(name, source string) *Window {
		return &Window{Every: time.Second, Of: map[string]string{name: source}}
	}
	const anywhere = -2
	for _, c := range []struct {
		rule    Rule
		field   string
		offset  int
		message string
	}{
		{Rule{Where: "value.f > > 1"}, "where", 10, "unexpected token"},
		{Rule{Where: "'ä' == valeu"}, "where", 7, "unknown name valeu"},
		{Rule{Where: "key > 5"}, "where", 4, "mismatched types"},
		{Rule{Where: "arrival"}, "where", -1, "expected true or false, got a number"},
		{Rule{Key: "$env"}, "key", 0, "unknown name $env"},
		{Rule{Select: "1 + now()"}, "select", 4, "unknown function now; rules have abs, ceil"},
		{Rule{Select: "::len(text)"}, "select", 2, "unknown function len"},
		{Rule{Select: "map(value, # + 1)"}, "select", 0, "unknown function map"},
		{Rule{Select: "value(1)"}, "select", 0, "unknown function value"},
		{Rule{Select: "value.f()"}, "select", anywhere, "methods are not available"},
		{Rule{Select: "split(text)"}, "select", 0, "write split(string, separator)"},
		{Rule{Select: "1..value.n"}, "select", 1, "ranges are not available"},
		{Rule{Select: "let a = [text, text]; [a, a]"}, "select", anywhere, "variables"},
		{Rule{Where: "key matches text"}, "where", 12, "must be a string literal"},
		{Rule{Where: "key matches '('"}, "where", 12, "missing closing )"},
		{Rule{Where: "arrival > 2147483648"}, "where", anywhere, "such as 1.7e12"},
		{Rule{Select: "1" + strings.Repeat("+1", 100)}, "select", anywhere, "more than 200 nodes"},
		{Rule{Select: strings.Repeat("(", 5000)}, "select", -1, "at most 4096 bytes"},
		{Rule{MaxKeys: MaxKeys + 1}, "max_keys", -1, "between 1 and 10000"},
		{Rule{Deadband: &Deadband{Change: 1}}, "deadband.of", -1, "required"},
		{Rule{Deadband: &Deadband{Of: "value", Change: -1}}, "deadband.change", -1, "positive"},
		{Rule{Deadband: level.Deadband, Window: power.Window}, "window", -1, "chain two rules"},
		{Rule{Window: &Window{}}, "window.every", -1, "positive"},
		{Rule{Window: window("count", "1")}, "window.of.count", -1, "another name"},
		{Rule{Window: window("w", "")}, "window.of.w", -1, "needs a number"},
		{Rule{Window: window("w", "text")}, "window.of.w", -1, "expected a number, got a string"},
	} {
		_, err := Compile(c.rule)
		e, ok := errors.AsType[*Error](err)
		if !ok {
			t.Errorf("%+v: got %v, want %q", c.rule, err, c.message)
		} else if e.Field != c.field || (c.offset != anywhere && e.Offset != c.offset) ||
			!strings.Contains(e.Error(), c.message) || strings.Contains(e.Error(), "\n") {
			t.Errorf("got %q at %d, want %s: %q at %d", e, e.Offset, c.field, c.message, c.offset)
		}
	}
}

// FuzzPayload checks that each payload is answered within the limits, and that select: value keeps the
// meaning that encoding/json sees.
func FuzzPayload(f *testing.F) {
	for _, seed := range []string{
		`{"id":"a","f":203.5,"cm":1,"volts":230,"amps":2}`,
		`{"id":12345678901234567890,"a":[1,"x,y"],"i":1,"s":"\u0000\ud800"}`,
		`{"a":1,"b":null,"s":"2026-01-01T10:00:10.5+01:00"}`,
		`[1e999,-0,1e-400,"\\\"["]`, `1 2`, `{}]`, "\"\xff\"", "", strings.Repeat("[", 65) + strings.Repeat("]", 65),
	} {
		f.Add([]byte(seed))
	}

	identity := mustCompile(f, Rule{Select: "value"})
	programs := []*Program{identity, mustCompile(f, hot), mustCompile(f, level), mustCompile(f, power),
		mustCompile(f, Rule{
			Key:    "upper(value.s)",
			Select: "[split(value.a[value.i], ','), text[value.i:] + string(value), round(sum(value.a[:1]), value.i)]",
		}),
		mustCompile(f, counting(func(r *Rule) { r.Window.Time = "value.f" })),
		mustCompile(f, probes), mustCompile(f, Rule{Deadband: &Deadband{Of: "value"}}),
		mustCompile(f, Rule{Where: "timestamp(value.s) > 0"}), mustCompile(f, Rule{Select: "value.s", Raw: true}),
	}
	f.Fuzz(func(t *testing.T, payload []byte) {
		for _, p := range programs {
			var r recorder
			Simulate(p, slices.Values([]Message{{Payload: payload}}), r.Emit)
			if len(r.outputs) > 1 || (len(r.outputs) == 0 && p.where == nil) {
				t.Fatalf("%+v gave %q", p.rule, r.lines)
			}

			for _, out := range r.outputs {
				switch {
				case out.Rejected != "":
					if !bytes.Equal(out.Payload, payload) || len(out.Rejected) > 1024 {
						t.Fatalf("rejected %q as %q", out.Payload, out.Rejected)
					}
				case len(out.Payload) > MaxPayload || len(out.Key) > MaxKeyLength ||
					(!p.rule.Raw && !json.Valid(out.Payload)) || !json.Valid(payload):
					t.Fatalf("%+v gave %q", p.rule, r.lines)
				case p == identity:
					var in, got any
					if json.Unmarshal(payload, &in) == nil &&
						(json.Unmarshal(out.Payload, &got) != nil || !reflect.DeepEqual(in, got)) {
						t.Fatalf("the copy is %s", out.Payload)
					}
				}
			}
		}
	})
}
