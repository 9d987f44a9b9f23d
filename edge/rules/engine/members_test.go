package engine

import (
	"math/rand/v2"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"
)

func TestProgramKnowsTheMembersThatItReads(t *testing.T) {
	window := &Window{Every: time.Second, Time: "value.t", Of: map[string]string{"w": "value.power.w"}}
	for _, c := range []struct {
		rule Rule
		want members
	}{
		{Rule{Where: "value.a > 0", Key: "value.k", Select: "value['b c']"}, members{"a": nil, "k": nil, "b c": nil}},
		{Rule{Select: "[value.a?.b, value.a.c[0].d, value.e[key]]"}, members{"a": {"b": nil, "c": nil}, "e": nil}},
		{Rule{Where: "value.a.b > 0", Select: "value.a"}, members{"a": nil}},
		{Rule{Where: "value.a != nil", Select: "value.a.b"}, members{"a": nil}},
		{Rule{Deadband: &Deadband{Of: "value.a"}}, members{"a": nil}},
		{Rule{Window: window, Select: "value"}, members{"t": nil, "power": {"w": nil}}},
		{Rule{Where: "value.a > 0", Select: "value"}, nil},
		{Rule{Where: "'a' in value", Select: "value.b"}, nil},
		{Rule{Select: "value[key]"}, nil},
	} {
		if got := mustCompile(t, c.rule).reads; !reflect.DeepEqual(got, c.want) {
			t.Errorf("%+v: got %v, want %v", c.rule, got, c.want)
		}
	}
}

func pick(r *rand.Rand, choices ...string) string { return choices[r.IntN(len(choices))] }

// randomJSON returns an object with duplicate and escaped names, and values that are hard to skip.
func randomJSON(r *rand.Rand, depth int) string {
	space := func() string { return pick(r, "", "", "", " ", "\r\n\t") }
	pairs := make([]string, r.IntN(5))
	for i := range pairs {
		name := pick(r, "a", "a", "b", "b", "c", "", `\u0061`, `\ud800a`, `\ud800\u0061`, "\ufffda", `a\\`, `a\"`, "A")
		value := pick(r, "1", "-0", "2.5E+3", "9007199254740993", "1e999", "true", "false", "null", `""`, `"}\"]"`,
			`"\\"`, `"\\\"{"`, `"\ud83d\ude00\ud800x"`, `"ä"`, "[]", `[1 ,"\\",{"a":["]"]}]`)

		switch n := r.IntN(40); {
		case n == 0:
			levels := maxDepth - r.IntN(4)
			value = strings.Repeat("[", levels) + strings.Repeat("]", levels)
		case n < 16 && depth < 3:
			value = randomJSON(r, depth+1)
		}

		pairs[i] = space() + `"` + name + `"` + space() + ":" + space() + value + space()
	}

	return space() + "{" + strings.Join(pairs, ",") + space() + "}" + space()
}

// damage inserts, replaces or removes a byte of text.
func damage(r *rand.Rand, text string) string {
	i := r.IntN(len(text))
	other := pick(r, "", ",", ":", `"`, `\`, "{", "}", "[", "]", "0", "-", ".", "e", "n", "\x00", "\n", "\f", "\xff")

	return text[:i] + other + text[i+r.IntN(2):]
}

func TestPrunedPayloadGivesTheSameResultsAndErrors(t *testing.T) {
	r := rand.New(rand.NewPCG(1, 2))
	for _, source := range []string{
		"value.a", "[value.a, value.b]", "value.a.b", "value?.a?.b?.a ?? value.c", "[value.a.a, value.a]", "value.a[0]",
		"value['']", `value["\ufffda"]`, `[value["a\\"], value["a\""]]`, "value.a[value.b]", "len(value.a) + value.b.a",
		"'a' in value.b", "0 < value.a < value.b", "value.a ? value.b : value.c", "value.a ?: value.b.a",
		"(value.a ?? value.b).a", "(value?.a).b", "string(value.b.b)", "[value.a, len(value)]",
	} {
		pruning := mustCompile(t, Rule{Select: source})
		whole := *pruning
		whole.reads = nil

		for i := range 600 {
			payload := randomJSON(r, 0)
			if i%3 == 0 {
				payload = damage(r, payload)
			}

			var got, want recorder
			New(pruning).Process(Message{Payload: []byte(payload)}, &got)
			New(&whole).Process(Message{Payload: []byte(payload)}, &want)
			if !reflect.DeepEqual(got.outputs, want.outputs) {
				t.Fatalf("%s on %q:\n got %+v\nwant %+v", source, payload, got.outputs, want.outputs)
			}
		}
	}
}

func TestPruneRemovesWhatIsNotRead(t *testing.T) {
	const payload = ` {"a": {"list": [1, 2], "b": 1e999}, "other": "}", "c": [3], "c": {}}`

	got := members{"a": {"b": nil}, "c": {"d": nil}}.prune([]byte(payload))
	if want := `{"a":{"b":1e999},"c":[3],"c":{}}`; string(got) != want {
		t.Errorf("got %s, want %s", got, want)
	}
}

func BenchmarkLargePayload(b *testing.B) {
	payload := slices.Concat([]byte(`{"temp":21.5,"samples":[`), []byte(strings.Repeat("123,", 16000)), []byte("0]}"))
	for name, rule := range map[string]Rule{
		"select": {Where: "value.temp > 0", Select: "value.temp"},
		"timed":  {Format: FormatTimed},
	} {
		b.Run(name, func(b *testing.B) {
			e := New(mustCompile(b, rule))
			b.ReportAllocs()

			for b.Loop() {
				e.Process(Message{Payload: payload}, volatileSink(func(Output) {}))
			}
		})
	}
}
