package listener

import (
	"hash/crc32"
	"log/slog"
	"slices"
	"sync"
	"time"
)

const (
	// complaintPause is how long the same complaint about the same host is kept quiet.
	// Clients that are refused come back several times a second (protocol 4, number 83).
	complaintPause = time.Minute
	// maxComplaints is how many are remembered. They are forgotten together, once in a
	// pause at most; until then further hosts count as one. That bounds the log, however
	// many there are.
	maxComplaints = 512
	// maxObjects is how many different objects are logged per host and message in one pause.
	maxObjects = 8
)

// LogLimiter logs what is wrong with clients, once a minute for each host and thing.
type LogLimiter struct {
	Log *slog.Logger

	mu    sync.Mutex
	seen  map[complaint]*silence
	since time.Time // when seen was made
}

type complaint struct{ host, what string }

type silence struct {
	until   time.Time
	kept    int
	objects []uint32 // checksums of the objects logged in this pause
}

// About logs a warning, unless it was logged not long ago. args are as for slog.
func (c *LogLimiter) About(host, what string, args ...any) { c.AboutObject(host, what, "", args...) }

// AboutObject is About for a complaint that concerns an object, such as a topic. It logs each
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
