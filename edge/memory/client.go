package memory

import (
	"errors"
	"fmt"
	"time"
)

// ErrEvicted is wrapped by the cause with which a Client is evicted.
var ErrEvicted = errors.New("closed to free memory for other clients")

// Client is one connection as a holder of memory. Clients form a tree of roles, their hosts and
// their connections, which decides who is refused or closed when memory is short. It is safe for
// concurrent use.
type Client struct {
	limiter *Limiter
	host    string

	// Guarded by limiter.holders.mu.
	node    holder            // has no parent once the client is closed or evicted
	owner   *Owner            // nil before SetRole
	evict   func(cause error) // nil after Close, so that charges do not keep the connection in memory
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
	return l.register(&Client{limiter: l, host: host, evict: evict}, holderKey{pending: true})
}

// NewClientAs is like NewClient followed by SetRole, for a client that has authenticated already.
func (l *Limiter) NewClientAs(role, host string, evict func(cause error)) *Client {
	c := &Client{limiter: l, host: host, evict: evict}
	c.owner = &Owner{role: role, host: host, client: c}
	return l.register(c, holderKey{name: role})
}

func (l *Limiter) register(c *Client, role holderKey) *Client {
	c.node.client = c
	t := &l.holders
	t.mu.Lock()
	defer t.mu.Unlock()

	t.clients++
	c.node.attach(t.root.child(role).child(holderKey{name: c.host}))

	return c
}

// SetRole moves the client and its usage to the role as which it has authenticated. The
// role is "" if authentication is off.
func (c *Client) SetRole(role string) {
	t := &c.limiter.holders
	t.mu.Lock()
	defer t.mu.Unlock()

	if c.owner != nil && c.owner.role == role {
		return
	}

	c.owner = NewOwner(role, c.host)
	if c.node.parent != nil {
		c.owner.client = c
		c.node.detach()
		c.node.attach(t.root.child(holderKey{name: role}).child(holderKey{name: c.host}))
	}
}

// describeLocked names the client's host, and its role if it has one.
func (c *Client) describeLocked() string {
	if c.owner == nil || c.owner.role == "" {
		return c.host
	}

	return fmt.Sprintf("role %q at %s", c.owner.role, c.host)
}

// Owner returns the owner of what the client creates beyond its connection. It is nil before SetRole.
func (c *Client) Owner() *Owner {
	t := &c.limiter.holders
	t.mu.Lock()
	defer t.mu.Unlock()

	return c.owner
}

// NewCharge returns an empty charge against Limiter.Objects for an object that ends with the connection.
func (c *Client) NewCharge() Charge { return Charge{account: &c.limiter.objects, client: c} }

// Close removes the client from the tree. Its charges must still be released, before or afterward.
// Further calls do nothing.
func (c *Client) Close() {
	t := &c.limiter.holders
	t.mu.Lock()
	defer t.mu.Unlock()

	if c.closed {
		return
	}

	c.closed = true
	c.evict = nil
	t.clients--
	c.node.detach()
	if c.owner != nil {
		c.owner.client = nil
	}

	if c.evicted { // what it still holds will not be released soon
		for r := range numResources {
			t.evicted[r] -= c.node.held[r].bytes
		}

		t.wakeLocked()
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
	if c.evicted && !c.closed {
		c.limiter.holders.evicted[r] += n
	}
}

// largestShareLocked returns the cause for evicting the client as the largest holder of r.
func (c *Client) largestShareLocked(r resource) error {
	host := c.node.parent
	role := c.node.parent.parent

	return fmt.Errorf("%w: the connection held %d KiB, its host %s %d KiB and its role %q %d KiB, "+
		"which was the largest share; use fewer objects or raise limits.memory",
		ErrEvicted, c.node.held[r].bytes>>10, c.host, host.held[r].bytes>>10, role.key.name, role.held[r].bytes>>10)
}

// evictLocked takes the client out of the tree. The caller must call the returned function after it
// has released the lock.
func (c *Client) evictLocked(cause error) (notify func()) {
	history := &c.limiter.holders.history
	evict := c.evict
	*history = Evictions{Count: history.Count + 1, Last: time.Now(), Cause: cause}
	c.evicted = true
	c.node.detach()

	for r := range numResources {
		c.limiter.holders.evicted[r] += c.node.held[r].bytes
	}

	c.limiter.holders.wakeLocked()

	return func() { evict(cause) }
}

// RecordStall counts the client as evicted. Its front end calls it when it closes the connection itself, because
// the client does not read messages whose memory others need.
func (c *Client) RecordStall() {
	t := &c.limiter.holders
	t.mu.Lock()
	defer t.mu.Unlock()

	if !c.evicted && !c.closed {
		cause := fmt.Errorf("%w: it was from %s, and did not read its messages; check the client and its network",
			ErrEvicted, c.describeLocked())
		t.history = Evictions{Count: t.history.Count + 1, Last: time.Now(), Cause: cause}
	}
}

// Evictions describes the clients that have been evicted.
type Evictions struct {
	Count int64
	Last  time.Time // zero if there was none
	Cause error     // the cause of the last one
}

// Evictions returns the evictions so far.
func (l *Limiter) Evictions() Evictions {
	l.holders.mu.Lock()
	defer l.holders.mu.Unlock()

	return l.holders.history
}
