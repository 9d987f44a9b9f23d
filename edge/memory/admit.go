package memory

import (
	"fmt"
	"strings"
	"time"
)

const (
	// reserveDivisor sets the part of a resource that is reserved for small holders.
	reserveDivisor = 16
	// smallDivisor sets the part of a resource up to which a connection is small among any number of
	// others. With the default limit, that is an ordinary TLS connection of any protocol.
	smallDivisor = 256
)

// demand is a request for room in Objects.
type demand struct {
	n      int64 // bytes to be charged
	weight int64 // further bytes that count as the caller's when holders are compared
	margin int64 // bytes that must stay free
	exempt int64 // bytes that, like Pinned, do not reduce the eighth that clients can always use
	// large makes the caller leave the reserve to small holders, unless it is one itself.
	large bool
}

// capacity returns the bytes that Objects may hold.
func (l *Limiter) capacity(exempt int64) int64 {
	return max(l.objects.limit, l.pinned.Used()+exempt+l.budget.ClientMinimum)
}

// ClientCapacity returns the bytes of Objects that are not taken by Pinned and Groups, which outlast
// connections. It is at least Budget.ClientMinimum.
func (l *Limiter) ClientCapacity() int64 {
	return max(l.objects.limit-l.pinned.Used()-l.groups.Used(), l.budget.ClientMinimum)
}

// FitsClients reports whether n more bytes fit into Objects, regardless of the fair-share rules.
func (l *Limiter) FitsClients(n int64) bool { return l.objects.Used()+n <= l.capacity(0) }

// evictions are the notifications that must be delivered once holderTree.mu is released.
type evictions []func()

func (e *evictions) notify() {
	for _, notify := range *e {
		notify()
	}
}

// makeRoomLocked reports whether the connection at node may have d, and evicts larger holders if that
// is necessary.
func (l *Limiter) makeRoomLocked(node *holder, d demand, evicted *evictions) bool {
	t := &l.holders
	capacity := l.capacity(d.exempt)
	size := d.n + d.weight
	free := func() int64 { return capacity - l.objects.Used() + t.evicted[resourceObjects] - d.n }
	if l.objects.Used()+d.n > capacity+capacity/8 { // evicted clients have not released their memory yet
		return false
	}

	if d.large && free() < capacity/reserveDivisor && !t.isSmallLocked(node, resourceObjects, size, capacity) {
		return false
	}

	for free() < d.margin {
		dominant := node.dominantHolder(resourceObjects, size)
		if dominant == nil {
			return false
		}

		victim := dominant.largestClient(resourceObjects)
		*evicted = append(*evicted, victim.evictLocked(victim.largestShareLocked(resourceObjects)))
	}

	return true
}

// isSmallLocked reports whether a connection, with n more bytes of a resource of the given capacity,
// is a small holder: it has a dominant holder, or holds at most an equal share among all clients and a new one.
func (t *holderTree) isSmallLocked(node *holder, r resource, n, capacity int64) bool {
	return node.held[r].bytes+n <= capacity/min(t.clients+1, smallDivisor) || node.dominantHolder(r, n) != nil
}

// growObjects charges n more bytes to the client if the fair-share rule allows it.
func (c *Client) growObjects(n int64) bool {
	var evicted evictions
	defer evicted.notify()

	l := c.limiter
	l.holders.mu.Lock()
	defer l.holders.mu.Unlock()

	if c.evicted || !l.makeRoomLocked(&c.node, demand{n: n, large: true}, &evicted) {
		return false
	}

	c.addLocked(resourceObjects, n)
	l.objects.Add(n)

	return true
}

// AwaitEvicted blocks, for at most a timeout, while n more bytes of Objects depend on memory that evicted clients have
// yet to release. It leaves half of what makeRoomLocked grants in advance to the callers that cannot wait.
func (c *Client) AwaitEvicted(n int64, timeout time.Duration) {
	var expired <-chan time.Time
	for closing := c.pendingEviction(n); closing != nil; closing = c.pendingEviction(n) {
		if expired == nil {
			expired = time.After(timeout)
		}

		select {
		case <-closing:
		case <-expired:
			return
		}
	}
}

// pendingEviction returns the channel for which AwaitEvicted must wait, or nil.
func (c *Client) pendingEviction(n int64) <-chan struct{} {
	l := c.limiter
	t := &c.limiter.holders
	t.mu.Lock()
	defer t.mu.Unlock()

	capacity := l.capacity(0)
	if c.evicted || t.evicted[resourceObjects] <= 0 || l.objects.Used()+n <= capacity+capacity/16 {
		return nil
	}

	if t.closing == nil {
		t.closing = make(chan struct{})
	}

	return t.closing
}

// makeRoom is makeRoomLocked for an owner, which need not have a connection. It charges nothing.
func (l *Limiter) makeRoom(o *Owner, d demand) bool {
	capacity := l.capacity(d.exempt)
	free := capacity - l.objects.Used() - d.n
	if o == nil || free >= max(d.margin, capacity/reserveDivisor) {
		return free >= d.margin
	}

	var evicted evictions
	defer evicted.notify()

	t := &l.holders
	t.mu.Lock()
	defer t.mu.Unlock()

	if c := o.client; c != nil {
		return !c.evicted && l.makeRoomLocked(&c.node, d, &evicted)
	}

	var placeholder holder
	placeholder.attach(t.root.child(holderKey{name: o.role}).child(holderKey{name: o.host}))
	defer placeholder.detach()

	return l.makeRoomLocked(&placeholder, d, &evicted)
}

// Admit returns nil if o may add n bytes of a kind of state to a, or else the account without room.
// It charges nothing, but may evict connections that hold far more than o. It does not block.
func (a *Account) Admit(o *Owner, kind Kind, n int64) (full *Account) {
	l := a.limiter
	s := l.owned.usageWith(o, kind, n)
	for ; a != &l.objects; a = a.parent.Load() {
		if !a.leavesMargin(s, n) {
			return a
		}
	}

	weight := max(s.role, s.host, s.own, n) - n
	if !l.makeRoom(o, demand{n: n, weight: weight, margin: s.margin(a.Used() + n)}) {
		return a
	}

	return nil
}

// HasRoomFor reports whether a itself, regardless of its ancestors, is within what o may fill.
func (a *Account) HasRoomFor(o *Owner, kind Kind) bool {
	return a.leavesMargin(a.limiter.owned.usageWith(o, kind, 0), 0)
}

func (a *Account) leavesMargin(s ownerUsage, n int64) bool {
	if !a.mixed {
		s.kind = 0
	}

	used := a.Used() + n

	return used+s.margin(used) <= a.limit
}

// AdmitUser reports whether o may use the loaded topic of the account a. Loading is never refused, so
// this check keeps clients from holding more topics in memory than the limit allows. It may evict
// connections that hold far more than o. It does not block.
func (a *Account) AdmitUser(o *Owner) bool {
	var d demand
	a.mu.Lock()
	if !a.limiter.IsPinned(a) {
		d.exempt = a.Used() // a topic must be usable even if it is larger than the clients' minimum
		if a.users == nil {
			d.weight = a.Used()
			d.large = true
		}
	}

	a.mu.Unlock()

	return a.limiter.makeRoom(o, d)
}

func kibibytes(n int64) string { return fmt.Sprintf("%d KiB", n>>10) }

// LargestUse says what takes most of the account, or returns "" if its purpose says that already. It
// names no role or host, so it may be sent to any client.
func (a *Account) LargestUse() string {
	l := a.limiter
	if a != &l.objects && a != &l.pinned {
		return ""
	}

	kind, n := l.owned.largestKind()
	use := kind.String()
	if forwarding := l.forwarding.Used(); forwarding > n {
		use = l.forwarding.purpose
		n = forwarding
	}

	l.holders.mu.Lock()
	defer l.holders.mu.Unlock()

	if held := l.holders.root.held[resourceObjects].bytes; a == &l.objects && held > n {
		use = "connections and their objects"
		n = held
	}

	if n == 0 {
		return ""
	}

	return use + " hold " + kibibytes(n)
}

// LargestOwners names the roles and hosts that hold the most, for an operator, or returns "".
func (a *Account) LargestOwners() string {
	l := a.limiter
	var parts []string
	l.holders.mu.Lock()
	if role := l.holders.root.largestChild(resourceObjects); role != nil && a == &l.objects {
		host := role.largestChild(resourceObjects)
		parts = append(parts, fmt.Sprintf("the connections of role %q hold %s, those from host %s %s", role.key.name,
			kibibytes(role.held[resourceObjects].bytes), host.key.name, kibibytes(host.held[resourceObjects].bytes)))
	}

	l.holders.mu.Unlock()
	if stored := l.owned.describeLargest(kibibytes); stored != "" {
		parts = append(parts, stored)
	}

	return strings.Join(parts, "; ")
}
