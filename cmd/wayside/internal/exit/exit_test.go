package exit

import (
	"errors"
	"strings"
	"testing"
)

// Both faults of a failed start that could not be undone are told.
func TestPrintWritesEveryJoinedError(t *testing.T) {
	var b strings.Builder
	code := Print(&b, errors.Join(New(InUse, "a", "b", "c"), nil, New(Failure, "d", "e", "f")))
	if code != InUse || b.String() != "wayside: a: b: c\nwayside: d: e: f\n" {
		t.Errorf("exit %d, %q", code, b.String())
	}
}
