package memory

import (
	"sync"
	"time"
)

// maxTurn is how long a pool can keep the largeTurn. It is limited because the lease may wait for a
// client, for the cloud, or for the request that waits for it.
const maxTurn = 500 * time.Millisecond

// largeTurn makes the pools take turns at exceeding their capacity for a message above Large. Each stage
// of such a message has a copy, so storing one while others are read and forwarded would exceed the limit.
type largeTurn struct {
	mu     sync.Mutex // follows poolState.mu
	holder claim
	next   claim // the pool that waits; it asks again at each review
}

// claim is a pool's right to the turn. The zero value has expired.
type claim struct {
	pool  *poolState
	until time.Time
}

func (c claim) excludes(st *poolState, now time.Time) bool {
	return c.pool != st && now.Before(c.until)
}

// takeTurnLocked reports whether r, which the pool would grant, may be granted now. A request that cannot
// wait always may.
func (st *poolState) takeTurnLocked(r *request) bool {
	becomesLarge := r.held.n <= Large && r.held.n+r.n > Large
	if !becomesLarge || st.used+r.n <= st.shared() {
		return true
	}
	t, now := st.turn, time.Now()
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
	t.holder = claim{st, now.Add(maxTurn)}
	st.hadTurn = true
	return true
}

// endTurnLocked passes the turn on if the pool has released its large leases.
func (st *poolState) endTurnLocked() {
	if !st.hadTurn || st.large > Large {
		return
	}
	st.hadTurn = false
	t := st.turn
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
