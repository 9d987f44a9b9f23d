package load

import (
	"maps"
	"testing"
)

func TestCellsKeepDigitsAndNeverBecomeFormulas(t *testing.T) {
	for payload, want := range map[string]map[string]string{
		"":                        {},
		"-1.10":                   {"value": "-1.10"},
		"21.5\x00":                {"value": "21.5"},
		"ON":                      {"text": "ON"},
		"\x00\xff":                {"base64": "AP8="},
		"\xfb\x00\x01":            {"base64": "'+wAB"},
		"@SUM(A1)":                {"text": "'@SUM(A1)"},
		" =1":                     {"text": "' =1"},
		"\tx":                     {"text": "'\tx"},
		"a;=1\n+2":                {"text": "a;'=1\n'+2"},
		"a-b":                     {"text": "a-b"},
		`[1, "a"]`:                {"value": `[1,"a"]`},
		`{"":1,"":2}`:             {"value.": "1", "value.#2": "2"},
		`{"a.b":1,"a":{"b":2}}`:   {"value.a.b": "1", "value.a.b#2": "2"},
		`{"a":"\u003d1","b":"-"}`: {"value.a": "'=1", "value.b": "'-"},
		`{"a":nan,"b":true}`:      {"value.a": "", "value.b": "true"},
		`{"a":"\\","b":"\",}"}`:   {"value.a": `\`, "value.b": `",}`},
		`{"\u0061:":[{},"]"]}`:    {"value.a:": `[{},"]"]`},
		`{"a":{"b":[1]},"c":2}`:   {"value.a.b": "[1]", "value.c": "2"},
		"-;; \"@;\t=":             {"text": "'-;;' \"@;\t'="},
		`{"a":{},"b":1e999}`:      {"value.a": "{}", "value.b": "1e999"},
	} {
		if got := maps.Collect(cellsOf([]byte(payload))); !maps.Equal(got, want) {
			t.Errorf("%q has the cells %q, want %q", payload, got, want)
		}
	}
}
