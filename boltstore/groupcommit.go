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
	delayPerAppend  = 100 * time.Microsecond // is waited for each that is expected,
	maxDelay        = 4 * time.Millisecond   // up to that, or for half a commit if that is longer
	minDelay        = 500 * time.Microsecond // a shorter wait is none: timers are not so fine
	maxDelayBackoff = 32                     // commits without a wait, at most
)

// groupCommitDelay decides whether appends wait for others. It is pure, and the committer's.
type groupCommitDelay struct {
	answered   int           // appends of the last commit
	expected   int           // these and those that came while it ran; 0 when nobody is waited for
	commitTime time.Duration // by commits of late
	until      time.Time
	waiting    bool
	backoff    int // commits without a wait after the last one in vain
	skip       int // of these, still to come
}

// committed is told of a commit of some appends, and how many are in line at its end.
func (c *groupCommitDelay) committed(answered, inLine int, began, ended time.Time) {
	took := ended.Sub(began)
	c.commitTime = min(took, c.commitTime+took/4) // one slow sync says nothing of the next
	c.answered, c.expected = answered, answered+inLine
	patience := max(c.commitTime/2, min(time.Duration(c.expected)*delayPerAppend, maxDelay))
	c.until = ended.Add(patience)
	if c.skip = max(c.skip-1, 0); c.skip > 0 || patience < minDelay {
		c.expected = 0
	}
}

// wait tells how much longer so many appends in line wait for the others, 0 for not. ripe says
// that the line cannot wait, whoever is missing.
func (c *groupCommitDelay) wait(inLine int, ripe bool, now time.Time) time.Duration {
	missing, left := c.expected-inLine, c.until.Sub(now)
	switch {
	case !ripe && missing > 0 && left > 0:
		c.waiting = true
		return left
	case !c.waiting || ripe:
	case 4*missing > c.answered:
		c.backoff = min(2*c.backoff+2, maxDelayBackoff)
		c.skip = c.backoff
	default:
		c.backoff = c.backoff * 3 / 4
	}
	c.waiting, c.expected = false, 0
	return 0
}
