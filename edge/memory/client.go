package memory

import (
	"errors"
	"fmt"
)

// ErrEvicted is wrapped by the cause with which a Client is evicted.
var ErrEvicted = errors.New("closed to free memory for other clients")

// reserveDivisor sets the part of a resource that is reserved for small holders.
const reserveDivisor = 16

// Client is one connection as a holder of memory. Clients form a tree of roles, their hosts and
// their connections, which decides who is refused or closed when memory is short. It is safe for
// concurrent use.
type Client struct {
	limiter *Limiter
	host    string
	evict   func(cause error)

	// Guarded by limiter.holders.mu.
	node    holder // has no parent once the client is closed or evicted
	role    string
	evicted bool
	closed  bool
}

// NewClient registers a connection from host, which is an address without a port. Until SetRole,
// it shares one role with all connections that have not authenticated. The caller must call Close.
//
// evict is called at most once, when the connection must be closed because it holds memory that
// smaller holders need. It runs on the goroutine of another client, which may hold any lock, so it
// must neither block nor take a lock of a front end. It may run concurrently with Close.
func (l *Limiter) NewClient(host string, evict func(cause error)) *Client {
	c := &Client{limiter: l, host: host, evict: evict}
	c.node.client = c
	t := &l.holders
	t.mu.Lock()
	defer t.mu.Unlock()
	t.clients++
	c.node.attach(t.root.child(holderKey{pending: true}).child(holderKey{name: host}))
	return c
}

// SetRole moves the client, with what it holds, to the role as which it has authenticated. The
// role is "" if authentication is off.
func (c *Client) SetRole(role string) {
	t := &c.limiter.holders
	t.mu.Lock()
	defer t.mu.Unlock()
	c.role = role
	if c.node.parent != nil {
		c.node.detach()
		c.node.attach(t.root.child(holderKey{name: role}).child(holderKey{name: c.host}))
	}
}

// NewCharge returns an empty charge against Limiter.Objects for an object that ends with the connection.
func (c *Client) NewCharge() Charge { return Charge{account: &c.limiter.objects, client: c} }

// Close removes the client from the tree. Its charges must still be released, before or afterward.
// Further calls do nothing.
func (c *Client) Close() {
	t := &c.limiter.holders
	t.mu.Lock()
	defer t.mu.Unlock()
	if !c.closed {
		c.closed = true
		t.clients--
		c.node.detach()
	}
}

// add records that the client holds n more bytes of r, without a check. n may be negative.
func (c *Client) add(r resource, n int64) {
	t := &c.limiter.holders
	t.mu.Lock()
	defer t.mu.Unlock()
	c.addLocked(r, n)
}

func (c *Client) addLocked(r resource, n int64) {
	c.node.add(r, n)
	if c.evicted {
		c.limiter.holders.evicted[r] += n
	}
}

// mayUseReserveLocked reports whether the client, with n more bytes of a resource of the given
// capacity, is a small holder: it has a rival, or at most an equal share among all clients and a newcomer.
func (c *Client) mayUseReserveLocked(r resource, n, capacity int64) bool {
	return c.node.held[r].bytes+n <= capacity/(c.limiter.holders.clients+1) || c.node.rival(r, n) != nil
}

// evictLocked takes the client out of the tree because of its use of r. The caller must call the
// returned function after it has released the lock.
func (c *Client) evictLocked(r resource) (notify func()) {
	host, role := c.node.parent, c.node.parent.parent
	cause := fmt.Errorf("%w: the connection held %d KiB, its host %d KiB and its role %d KiB, which was the largest share; "+
		"use fewer objects or raise limits.memory", ErrEvicted, c.node.held[r].bytes>>10, host.held[r].bytes>>10, role.held[r].bytes>>10)
	c.evicted = true
	c.node.detach()
	for r := range numResources {
		c.limiter.holders.evicted[r] += c.node.held[r].bytes
	}
	return func() { c.evict(cause) }
}

// growObjects charges n more bytes of objects if the fair-share rule allows it, and evicts larger
// holders if that is necessary.
func (c *Client) growObjects(n int64) bool {
	var evictions []func()
	defer func() {
		for _, notify := range evictions {
			notify()
		}
	}()
	l, t := c.limiter, &c.limiter.holders
	t.mu.Lock()
	defer t.mu.Unlock()
	capacity := max(l.objects.limit, l.pinned.Used()+l.objects.limit/8)
	free := func() int64 { return capacity - l.objects.Used() + t.evicted[resourceObjects] - n }
	switch {
	case c.evicted:
		return false
	case l.objects.Used()+n > capacity+capacity/8: // evicted clients have not released their memory yet
		return false
	case free() < capacity/reserveDivisor && !c.mayUseReserveLocked(resourceObjects, n, capacity):
		return false
	}
	for free() < 0 {
		rival := c.node.rival(resourceObjects, n)
		if rival == nil {
			return false
		}
		evictions = append(evictions, rival.largestClient(resourceObjects).evictLocked(resourceObjects))
	}
	c.addLocked(resourceObjects, n)
	l.objects.Add(n)
	return true
}
