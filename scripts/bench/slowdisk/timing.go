package main

import (
	"fmt"
	"time"
)

// A model computes when the requests to a card complete. It is not safe for concurrent use.
type model struct {
	writeRate, readRate float64       // MB/s
	seek                time.Duration // added to a write that does not follow the previous one
	flush               time.Duration

	writeEnd int64     // offset after the previous write
	idleAt   time.Time // when the previous request completes
}

// queueingGap is the longest gap after which a request still counts as queued behind the previous
// one. It keeps late wake-ups and the overhead of FUSE from adding up over consecutive requests.
const queueingGap = time.Millisecond

func (m *model) String() string {
	return fmt.Sprintf("writes at %g MB/s, %v more for each non-sequential write, reads at %g MB/s, %v per flush",
		m.writeRate, m.seek, m.readRate, m.flush)
}

func (m *model) readCost(size int) time.Duration { return transfer(size, m.readRate) }

// writeCost returns the duration of a write, and records where it ends.
func (m *model) writeCost(offset int64, size int) time.Duration {
	cost := transfer(size, m.writeRate)
	if offset != m.writeEnd {
		cost += m.seek
	}

	m.writeEnd = offset + int64(size)

	return cost
}

// schedule returns the completion time of a request that arrives at now.
func (m *model) schedule(now time.Time, cost time.Duration) time.Time {
	start := m.idleAt
	if now.Sub(start) > queueingGap {
		start = now
	}

	m.idleAt = start.Add(cost)

	return m.idleAt
}

func transfer(size int, megabytesPerSecond float64) time.Duration {
	return time.Duration(float64(size) / megabytesPerSecond * float64(time.Microsecond))
}
