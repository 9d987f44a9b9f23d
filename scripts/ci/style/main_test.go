package main

import (
	"strings"
	"testing"
)

func TestOnlyDenseStatementsAreReported(t *testing.T) {
	long := strings.Repeat("x", maxColumns)

	for statement, want := range map[string]int{
		"a, b = 1, 2":                     1,
		"switch { default: a, b = 1, 2 }": 1,
		"a, b = b, a":                     0,
		"a, b = f()":                      0,
		"if a, b := 1, 2; a < b {}":       0,
		"a = b || c && d":                 1,
		"a = b || (c && d)":               0,
		"a = b && c && d":                 0,
		"a = " + long:                     1,
		"a = `" + long + "`":              0,
	} {
		got := check("f.go", "package p\nfunc f() {\n"+statement+"\n}")
		if len(got) != want {
			t.Errorf("%s: got %q, want %d violations", statement, got, want)
		}
	}
}
