package format

import (
	"fmt"
	"path/filepath"
	"testing"
)

// An update must never strand the backlog of a device that is offline.
func TestEveryEarlierFormatIsSupportedAndHasAStoredDirectory(t *testing.T) {
	const firstSupported = 7
	for v := int64(firstSupported); v <= max(Version-1, firstSupported); v++ {
		if err := CheckVersion(v); err != nil {
			t.Error(err)
		}

		pattern := fmt.Sprintf("../../../scripts/e2e/upgrade/testdata/format%d-*.tar.gz", v)
		if found, _ := filepath.Glob(pattern); len(found) == 0 {
			t.Errorf("format %d has no stored directory; run scripts/e2e/upgrade/run record with its last commit", v)
		}
	}
}
