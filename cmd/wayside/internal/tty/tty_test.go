package tty

import (
	"strings"
	"testing"
	"time"
)

func TestEscape(t *testing.T) {
	for text, want := range map[string]string{
		"21.5 °C 温度 \\n":      "21.5 °C 温度 \\n",
		"a\x1b[0m\n\t":        `a\u001b[0m\u000a\u0009`,
		"\x9b\xff\ufffd":      `\x9b\xff` + "\ufffd",
		"\u2028\U000e0041tag": `\u2028\udb40\udc41tag`,
	} {
		if got := Escape(text); got != want {
			t.Errorf("Escape(%q) = %q, want %q", text, got, want)
		}
	}
}

func TestProgressLine(t *testing.T) {
	p := &Progress{label: "backup"}
	for want, total := range map[string]int64{
		"backup [     #              ]        1s": 0,
		"backup [#####               ]  25 %  1s": 40,
		"backup [####################] 100 %  1s": 9,
	} {
		if p.Set(10, total); p.line(time.Second) != want {
			t.Errorf("got %q, want %q", p.line(time.Second), want)
		}
	}
}

func TestSummaryWrapsWithoutLosingText(t *testing.T) {
	for _, text := range []string{
		strings.Repeat("wörd ", 60), strings.Repeat("ü", 300), "a " + strings.Repeat("x", 69) + " b",
	} {
		var out strings.Builder
		Line(Summary{&out}, "", "%s", text)

		for line := range strings.SplitSeq(out.String(), "\n") {
			if len([]rune(line)) > summaryWidth {
				t.Errorf("too long: %q", line)
			}
		}

		if strings.Join(strings.Fields(out.String()), "") != strings.ReplaceAll(text, " ", "") {
			t.Errorf("%q became %q", text, out.String())
		}
	}
}
