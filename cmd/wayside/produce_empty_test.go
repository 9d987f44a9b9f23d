package main

import (
	"testing"

	"wayside/cmd/wayside/internal/exit"
)

// The official client sends a nil payload as a null value, which compaction takes for a deletion.
func TestProduceSendsEmptyLineAsEmptyValue(t *testing.T) {
	b := serve(t, t.TempDir())
	defer b.end()
	reader := consumerOf(t, b.official(), "in", "check")
	defer reader.Close()
	command(t, "\n", "produce", "in", "--url", b.url).want(t, exit.OK, "1 confirmed", "")
	m, err := reader.Receive(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	if m.IsNullValue() {
		t.Error("the empty line arrived as a null value")
	}
}
