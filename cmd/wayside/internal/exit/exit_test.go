package exit

import (
	"errors"
	"strings"
	"testing"
)

func TestPrintWritesEveryJoinedError(t *testing.T) {
	var b strings.Builder
	code := Print(&b, errors.Join(New(InUse, "a", "b", "c"), nil, New(Failure, "d", "e", "f")))
	if code != InUse || b.String() != "wayside: a: b: c\nwayside: d: e: f\n" {
		t.Errorf("exit %d, %q", code, b.String())
	}
}
