package exit

import (
	"errors"
	"strings"
	"testing"
)

// Both faults of a failed start that could not be undone are told.
func TestTellJoined(t *testing.T) {
	var b strings.Builder
	code := Tell(&b, errors.Join(Failed(ExitInUse, "a", "b", "c"), nil, Failed(ExitFailed, "d", "e", "f")))
	if code != ExitInUse || b.String() != "wayside: a: b: c\nwayside: d: e: f\n" {
		t.Errorf("exit %d, %q", code, b.String())
	}
}
