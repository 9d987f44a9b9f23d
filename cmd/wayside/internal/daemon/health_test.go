package daemon

import "testing"

func TestOutageHasOneCauseWhicheverTopicIsNamed(t *testing.T) {
	const prefix = "uplink is offline: persistent://public/default/"
	if a, b := causeOf(prefix+"humidity: refused on port 1"), causeOf(prefix+"vibration: refused on port 2"); a != b {
		t.Errorf("two causes: %q and %q", a, b)
	}
	if causeOf(prefix+"humidity: refused") == causeOf(prefix+"humidity: timed out") {
		t.Error("different causes compare equal")
	}
}
