package memory

import (
	"sync"
	"time"
)

// maxOvercommit is how long a pool can hold the overcommitLock. The lock expires because the release of a lease
// may depend on a client, on the cloud, or on a request that waits for the lock.
const maxOvercommit = 500 * time.Millisecond

// overcommitLock lets one pool at a time exceed its capacity for a message above Large. Each stage
// of such a message has a copy, so storing one while others are read and forwarded would exceed the limit.
type overcommitLock struct {
	mu     sync.Mutex // follows poolState.mu
	holder claim
	next   claim // the pool that waits; it asks again at each review
}

// claim is a pool's hold on the lock, or its place in the queue. The zero value has expired.
type claim struct {
	pool  *poolState
	until time.Time
}

func (c claim) excludes(st *poolState, now time.Time) bool {
	return c.pool != st && now.Before(c.until)
}

// tryOvercommitLocked reports whether r, which the pool would grant, may be granted now. A request that cannot
// wait always may.
func (st *poolState) tryOvercommitLocked(r *request) bool {
	becomesLarge := r.held.n <= Large && r.held.n+r.n > Large
	if !becomesLarge || st.used+r.n <= st.shared() {
		return true
	}

	t := st.overcommit
	now := time.Now()
	t.mu.Lock()
	defer t.mu.Unlock()

	switch {
	case r.cannotWait:
	case t.next.excludes(st, now):
		return false
	case t.holder.excludes(st, now):
		t.next = claim{st, now.Add(2 * reviewInterval)}
		return false
	default:
		t.next = claim{}
	}

	t.holder = claim{st, now.Add(maxOvercommit)}
	st.overcommitting = true

	return true
}

// endOvercommitLocked releases the lock if the pool has released its large leases.
func (st *poolState) endOvercommitLocked() {
	if !st.overcommitting || st.large > Large {
		return
	}

	st.overcommitting = false
	t := st.overcommit
	t.mu.Lock()
	defer t.mu.Unlock()

	if t.holder.pool != st {
		return
	}

	t.holder = claim{}
	if next := t.next.pool; next != nil {
		time.AfterFunc(0, func() { // pools have no lock order
			next.mu.Lock()
			defer next.mu.Unlock()

			next.grantWaitersLocked()
		})
	}
}
