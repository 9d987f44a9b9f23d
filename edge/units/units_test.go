package units

import (
	"testing"
	"time"
)

func TestParseSizeAndDuration(t *testing.T) {
	for text, want := range map[string]int64{
		"0": 0, "17": 17, "512B": 512, "512KiB": 512 << 10, "1.5GiB": 3 << 29, "2MB": 2e6, "2kB": 2000, "2KB": 2000,
		"3 TiB": 3 << 40, "8191PiB": -1,
		"": -1, "1.2.3MB": -1, "9223372036854775807": 1<<63 - 1, "9223372036854775808": -1, "8388608TiB": -1,
		"0x10": -1, "1e3": -1, "∞": -1,
	} {
		got, err := ParseSize(text)
		if err != nil {
			got = -1
		}

		if got != want {
			t.Errorf("ParseSize(%q) = %d, want %d", text, got, want)
		}
	}

	for text, want := range map[string]time.Duration{
		"0":              0,
		"0s":             0,
		"500ms":          500 * time.Millisecond,
		"90s":            90 * time.Second,
		"36h":            36 * time.Hour,
		"7d":             168 * time.Hour,
		"1h30m":          90 * time.Minute,
		"1.5s":           1500 * time.Millisecond,
		"":               -1,
		"5":              -1,
		"s":              -1,
		"1h5":            -1,
		"5us":            -1,
		"106752d":        -1,
		"106751d106751d": -1,
		"-1s":            -1,
	} {
		got, err := ParseDuration(text)
		if err != nil {
			got = -1
		}

		if got != want {
			t.Errorf("ParseDuration(%q) = %v, want %v", text, got, want)
		}
	}
}

func TestFormatRoundTrips(t *testing.T) {
	for _, n := range []int64{0, 1, 999, 1000, 1024, 1500, 5 << 20, 1 << 30, 2e9, 1<<40 + 1} {
		if got, err := ParseSize(FormatSize(n)); err != nil || got != n {
			t.Errorf("%d formats as %q, which parses as %d, %v", n, FormatSize(n), got, err)
		}
	}

	for _, d := range []time.Duration{0, time.Millisecond, 90 * time.Second, 36 * time.Hour, 48 * time.Hour} {
		if got, err := ParseDuration(FormatDuration(d)); err != nil || got != d {
			t.Errorf("%v formats as %q, which parses as %v, %v", d, FormatDuration(d), got, err)
		}
	}
}
