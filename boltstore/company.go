package boltstore

import "time"

// Publishers that wait for their receipts fall into two halves: the next sync begins before those
// who were just answered are back, so each of them waits for two. Where a sync takes long, or
// messages come so fast that syncs take much of the processor, the committer therefore lets them
// come back first. One publisher alone is never kept waiting, nor is what comes to a quiet store.
//
// Whether messages come because others were answered cannot be seen, only tried: after a wait in
// vain there is none for some commits, and for more each time.
const (
	companyEach  = 100 * time.Microsecond // is waited for each that is expected,
	companyMost  = 4 * time.Millisecond   // up to that, or for half a commit if that is longer
	companyLeast = 500 * time.Microsecond // a shorter wait is none: timers are not so fine
	companyBan   = 32                     // commits without a wait, at most
)

// company decides whether appends wait for others. It is pure, and the committer's.
type company struct {
	answered int           // appends of the last commit
	expected int           // these and those that came while it ran; 0 when nobody is waited for
	took     time.Duration // by commits of late
	until    time.Time
	waiting  bool
	ban      int // commits without a wait after the last one in vain
	banned   int // of these, still to come
}

// committed is told of a commit of some appends, and how many are in line at its end.
func (c *company) committed(answered, inLine int, began, ended time.Time) {
	took := ended.Sub(began)
	c.took = min(took, c.took+took/4) // one slow sync says nothing of the next
	c.answered, c.expected = answered, answered+inLine
	patience := max(c.took/2, min(time.Duration(c.expected)*companyEach, companyMost))
	c.until = ended.Add(patience)
	if c.banned = max(c.banned-1, 0); c.banned > 0 || patience < companyLeast {
		c.expected = 0
	}
}

// wait tells how much longer so many appends in line wait for the others, 0 for not. ripe says
// that the line cannot wait, whoever is missing.
func (c *company) wait(inLine int, ripe bool, now time.Time) time.Duration {
	missing, left := c.expected-inLine, c.until.Sub(now)
	switch {
	case !ripe && missing > 0 && left > 0:
		c.waiting = true
		return left
	case !c.waiting || ripe:
	case 4*missing > c.answered:
		c.ban = min(2*c.ban+2, companyBan)
		c.banned = c.ban
	default:
		c.ban = c.ban * 3 / 4
	}
	c.waiting, c.expected = false, 0
	return 0
}
