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
	complaintPause = time.Minute
	// maxLogKeys limits the remembered pairs of host and message. At the limit, further hosts share
	// one key, and the table is reset at most once per logInterval. That bounds the log for any
	// number of hosts.
	maxComplaints = 512
	// maxObjects is how many different objects are logged per host and message in one logInterval.
	maxObjects = 8
)

// LogLimiter logs warnings about clients at most once a minute per host and message. Set Log before
// use. It is safe for concurrent use.
type LogLimiter struct {
	Log *slog.Logger

	mu    sync.Mutex
	seen  map[complaint]*silence
	since time.Time // when seen was created
}

type complaint struct{ host, what string }

type silence struct {
	until   time.Time
	kept    int
	objects []uint32 // checksums of the objects logged in this interval
}

// Warn logs a warning unless it was logged recently for host. args are slog attributes. The number
// of suppressed repetitions is added to the next line as "repeated".
func (c *LogLimiter) About(host, what string, args ...any) { c.AboutObject(host, what, "", args...) }

// WarnObject is like Warn for a message that concerns an object, such as a topic. It logs each
// object once a minute, and at most 8 objects a minute per host and message.
func (c *LogLimiter) AboutObject(host, what, object string, args ...any) {
	sum := crc32.ChecksumIEEE([]byte(object))
	c.mu.Lock()
	now, key := time.Now(), complaint{host, what}
	switch full := len(c.seen) >= maxComplaints; {
	case c.seen == nil, full && now.Sub(c.since) >= complaintPause:
		c.seen, c.since = map[complaint]*silence{}, now
	case full && c.seen[key] == nil:
		key = complaint{what: what}
	}
	s := c.seen[key]
	kept := 0
	switch {
	case s == nil || !now.Before(s.until):
		if s != nil {
			kept = s.kept
		}
		c.seen[key] = &silence{until: now.Add(complaintPause), objects: []uint32{sum}}
	case len(s.objects) < maxObjects && !slices.Contains(s.objects, sum):
		s.objects = append(s.objects, sum)
	default:
		s.kept++
		c.mu.Unlock()
		return
	}
	c.mu.Unlock()
	if kept > 0 {
		args = append(args, "repeated", kept)
	}
	c.Log.Warn(what, args...)
}
