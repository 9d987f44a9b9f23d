package vfs

import "time"

// StepTime is how long a step of background work should occupy a heavily loaded storage device. An
// acknowledgement waits for at most one such step and its own commit.
//
// On an SD card, a bbolt transaction costs about 40 ms and 60 KB before it has written any data.
// Steps of 50 ms therefore halved the throughput of a growing backlog and added a third to its wear.
const StepTime = 100 * time.Millisecond

// StepSize adapts the amount of work in a step, in any unit, to the measured speed of the device,
// so that a step takes about a target time. It starts at Min. It is not safe for concurrent use.
type StepSize struct {
	// Min keeps the fixed cost of a step, its syncs and metadata pages, from dominating on a slow
	// device. Max bounds the memory of a step.
	Min, Max int

	size int
}

// Get returns the amount of work for the next step.
func (s *StepSize) Get() int { return max(s.size, s.Min) }

// Observe records that a step did the given amount of work in the time took, and that the next
// should take target.
func (s *StepSize) Observe(done int, took, target time.Duration) {
	size := s.Get()
	if done < size/2 {
		return // its time says more about the fixed cost than about the speed
	}

	ideal := min(float64(done)*float64(target)/float64(max(took, 1)), 2*float64(s.Max))
	s.size = min((size+int(ideal))/2, s.Max) // the average damps the effect of one slow sync
}
