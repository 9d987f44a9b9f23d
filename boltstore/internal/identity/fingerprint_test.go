package identity

import (
	"testing"
	"time"
)

func TestFingerprintIgnoresTimeZones(t *testing.T) {
	fp := dirFingerprint{created: 1e18}
	if fp.differs(dirFingerprint{created: 1e18 + int64(2*time.Hour)}) ||
		!fp.differs(dirFingerprint{created: 1e18 + 1}) || fp.differs(dirFingerprint{}) {
		t.Error("differs must be false for a time zone shift or an unknown time, and true for any other time")
	}
}
