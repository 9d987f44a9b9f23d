package identity

import (
	"testing"
	"time"
)

func TestFingerprintIgnoresTimeZones(t *testing.T) {
	h := dirFingerprint{created: 1e18}
	if h.differs(dirFingerprint{created: 1e18 + int64(2*time.Hour)}) || !h.differs(dirFingerprint{created: 1e18 + 1}) || h.differs(dirFingerprint{}) {
		t.Error("differs must be false for a time zone shift or an unknown time, and true for any other time")
	}
}
