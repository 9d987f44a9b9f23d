package brokertest

import (
	"strings"
	"sync/atomic"
	"time"

	"wayside/edge"
	"wayside/edge/broker"
	"wayside/edge/memory"
)

// WithGapTracking protects the subscription "up", lets it expire and records its gaps.
func WithGapTracking(o *broker.Options) {
	o.SystemSubscription = func(_ edge.TopicName, name string) edge.SystemSubscription {
		return edge.SystemSubscription{Protected: name == "up", AllowExpiry: true, TrackGaps: name == "up"}
	}
}

// WithMemory sets limits.memory. Of 1 MiB, objects get 640 KiB, and metadata and one topic 240 KiB each.
func WithMemory(limit int64) func(*broker.Options) {
	return func(o *broker.Options) { o.Memory = memory.NewLimiter(limit) }
}

// FakeClock is a wall clock that moves only when Advance is called.
type FakeClock struct{ passed atomic.Int64 }

// Time returns the current time of the clock.
func (c *FakeClock) Time() time.Time { return time.Unix(2_000_000_000, c.passed.Load()) }

// Advance moves the clock forward.
func (c *FakeClock) Advance(d time.Duration) { c.passed.Add(int64(d)) }

// WithSystemSubscriptions protects subscriptions whose names start with "up". Names that end in "!"
// allow expiry.
func WithSystemSubscriptions(o *broker.Options) {
	o.SystemSubscription = func(_ edge.TopicName, name string) edge.SystemSubscription {
		return edge.SystemSubscription{
			Protected:   strings.HasPrefix(name, "up"),
			AllowExpiry: strings.HasSuffix(name, "!"),
		}
	}
}
