package topic

import (
	"testing"
	"time"

	"wayside/edge/catalog"
)

func TestRelativeDispatchRateAddsPublishRate(t *testing.T) {
	start := time.Now()
	var published counters
	published.rates(start)
	published.msgIn.Add(6000)
	published.bytesIn.Add(60_000)
	now := start.Add(time.Minute)
	r := &catalog.DispatchRate{Messages: 5, Bytes: 1000, Period: 2}
	if got := *absoluteRate(r, &published, now); got != *r {
		t.Errorf("absolute rate: got %+v, want it unchanged", got)
	}

	r.Relative = true
	if got := absoluteRate(r, &published, now); got.Messages != 205 || got.Bytes != 3000 {
		t.Errorf("relative rate: got %+v, want 205 messages and 3000 bytes", got)
	}
}
