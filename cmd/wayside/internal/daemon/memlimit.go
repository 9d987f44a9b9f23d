package daemon

import (
	"context"
	"runtime/debug"
)

// limitMemory sets the Go runtime's memory limit and GC percentage. Both are process-wide, so
// shutdown restores them.
func (s *server) limitMemory() error {
	limit, percent := debug.SetMemoryLimit(s.Limits.Memory), debug.SetGCPercent(gcPercent(s.Limits.Memory))
	if text, _ := s.env("GOGC"); text != "" {
		debug.SetGCPercent(percent)
	}
	s.push("memory limit", func(context.Context) error {
		debug.SetMemoryLimit(limit)
		debug.SetGCPercent(percent)
		return nil
	})
	return nil
}

// gcPercent returns the default GOGC for a limits.memory. At 200, the heap of a small site stays small, and garbage
// collection takes about a tenth of the CPU time of a fast drain. A limit above 128 MiB trades more memory for speed.
func gcPercent(memory int64) int { return int(min(max(200*memory/(128<<20), 200), 400)) }
