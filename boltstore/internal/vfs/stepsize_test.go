package vfs

import (
	"testing"
	"time"
)

func TestStepSizeFollowsTheDevice(t *testing.T) {
	s := StepSize{Min: 100, Max: 1000}
	for _, device := range []struct {
		name           string
		fixed, perUnit time.Duration
		min, max       int
	}{
		{"fast", time.Millisecond, time.Microsecond, 1000, 1000},
		{"slow", StepTime / 2, StepTime / 500, 240, 260},
		{"slower than a step", 2 * StepTime, StepTime / 500, 100, 100},
		{"fast again", 0, 0, 1000, 1000},
	} {
		for range 20 {
			s.Observe(s.Get(), device.fixed+time.Duration(s.Get())*device.perUnit, StepTime)
			s.Observe(1, device.fixed, StepTime) // a remainder must have no effect
		}

		if got := s.Get(); got < device.min || got > device.max {
			t.Errorf("%s device: size is %d, want %d to %d", device.name, got, device.min, device.max)
		}
	}
}
