package vfs

import (
	"testing"
	"time"
)

func TestAllFailingFilesAreEventuallyClassified(t *testing.T) {
	rr := NewReadRetrier("", 0, nil)
	now := time.Now()
	left := map[uintptr]bool{}

	for at := range uintptr(3 * maxFailingFiles) {
		left[at] = true
	}

	for passed := time.Duration(0); passed < 4*defaultReadTimeout; passed += time.Second {
		for at := range left {
			if rr.recordFailure(ReadError{Page: at}, true, now.Add(passed)) {
				delete(left, at)
			}
		}

		if len(rr.failing) > maxFailingFiles || (passed < defaultReadTimeout && len(left) < 3*maxFailingFiles) {
			t.Fatalf("after %v: %d files tracked, %d unclassified", passed, len(rr.failing), len(left))
		}
	}

	if len(left) > 0 {
		t.Errorf("%d files are unclassified, want 0", len(left))
	}
}
