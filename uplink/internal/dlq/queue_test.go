package dlq

import (
	"strings"
	"testing"
)

func TestExcerpt(t *testing.T) {
	long := strings.Repeat("ä", maxExcerpt)
	for text, want := range map[string]string{
		"":                        "",
		"21.5 °C\n":               "21.5 °C\n",
		"\x00\x01":                "0001",
		"a\xff":                   "61ff",
		"\xc3":                    "c3",
		long[:maxExcerpt]:         long[:maxExcerpt],
		"a" + long[:maxExcerpt-1]: "a" + long[:maxExcerpt-2],
	} {
		got, isHex := excerpt([]byte(text))
		if got != want || isHex != (want != "" && !strings.HasPrefix(text, want)) {
			t.Errorf("%q is shown as %q, %v", text, got, isHex)
		}
	}
}
