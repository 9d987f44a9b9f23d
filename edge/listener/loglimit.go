package listener

import (
	"hash/crc32"
	"log/slog"
	"slices"
	"sync"
	"time"
)

const (
	// logInterval is how long repetitions of a message about the same host are suppressed. Refused
	// clients retry several times per second.
	logInterval = time.Minute
	// maxLogKeys limits the remembered pairs of host and message. At the limit, further hosts share
	// one key, and the table is reset at most once per logInterval. That bounds the log for any
	// number of hosts.
	maxLogKeys = 512
	// maxObjects is how many different objects are logged per host and message in one logInterval.
	maxObjects = 8
)

// LogLimiter logs warnings about clients at most once a minute per host and message. Set Log before
// use. It is safe for concurrent use.
type LogLimiter struct {
	Log *slog.Logger

	mu    sync.Mutex
	seen  map[logKey]*logState
	since time.Time // when seen was created
}

type logKey struct{ host, message string }

type logState struct {
	until      time.Time
	suppressed int
	objects    []uint32 // checksums of the objects logged in this interval
}

// Warn logs a warning unless it was logged recently for host. args are slog attributes. The number
// of suppressed repetitions is added to the next line as "repeated".
func (c *LogLimiter) Warn(host, message string, args ...any) {
	c.WarnObject(host, message, "", args...)
}

// WarnObject is like Warn for a message that concerns an object, such as a topic. It logs each
// object once a minute, and at most 8 objects a minute per host and message.
func (c *LogLimiter) WarnObject(host, message, object string, args ...any) {
	sum := crc32.ChecksumIEEE([]byte(object))
	c.mu.Lock()
	now, key := time.Now(), logKey{host, message}
	switch full := len(c.seen) >= maxLogKeys; {
	case c.seen == nil, full && now.Sub(c.since) >= logInterval:
		c.seen, c.since = map[logKey]*logState{}, now
	case full && c.seen[key] == nil:
		key = logKey{message: message}
	}
	s := c.seen[key]
	suppressed := 0
	switch {
	case s == nil || !now.Before(s.until):
		if s != nil {
			suppressed = s.suppressed
		}
		c.seen[key] = &logState{until: now.Add(logInterval), objects: []uint32{sum}}
	case len(s.objects) < maxObjects && !slices.Contains(s.objects, sum):
		s.objects = append(s.objects, sum)
	default:
		s.suppressed++
		c.mu.Unlock()
		return
	}
	c.mu.Unlock()
	if suppressed > 0 {
		args = append(args, "repeated", suppressed)
	}
	c.Log.Warn(message, args...)
}
