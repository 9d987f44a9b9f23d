package main

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
)

func TestGenerateWritesAPagePerCommand(t *testing.T) {
	dir := t.TempDir()
	if err := generate(dir); err != nil {
		t.Fatal(err)
	}

	for page, want := range map[string]string{
		"wayside.1":                "Exit status",
		"wayside-serve.1":          "--set",
		"wayside-config-default.1": ".TH",
		"wayside-produce.1":        "produce TOPIC",
		"wayside-uplink-pause.1":   "uplink pause [ROUTE]",
		"wayside-completion.1":     ".TH",
	} {
		if got, err := os.ReadFile(filepath.Join(dir, page)); err != nil || !strings.Contains(string(got), want) {
			t.Errorf("%s lacks %q (error: %v)", page, want, err)
		}
	}
}
