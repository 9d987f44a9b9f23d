package memory

import (
	"sync"
	"sync/atomic"
)

// Account limits the memory of a group of objects. It is safe for concurrent use.
type Account struct {
	limiter *Limiter
	parent  atomic.Pointer[Account]
	purpose string // completes "the memory for ..."
	limit   int64
	mixed   bool // the account holds several kinds of state, which must leave room for each other
	used    atomic.Int64

	mu    sync.Mutex // makes Add atomic with respect to Limiter.Pin and to changes of users
	users *userList  // the users of a topic; nil if there are none
}

// Usage returns the bytes that are charged to the account, and its limit. The first may
// exceed the second, because stored state is never refused.
func (a *Account) Usage() (used, limit int64) { return a.used.Load(), a.limit }

// Used returns the bytes that are charged to the account.
func (a *Account) Used() int64 { return a.used.Load() }

// Limit returns the account's limit in bytes.
func (a *Account) Limit() int64 { return a.limit }

// Purpose names the account's objects, as a plural noun phrase for error messages.
func (a *Account) Purpose() string { return a.purpose }

// NewCharge returns an empty charge against the account for state of the broker itself.
func (a *Account) NewCharge() Charge { return Charge{account: a} }

// NewOwnedCharge returns an empty charge against the account for state that o has created, and that
// can outlive its connection. o may be nil.
func (a *Account) NewOwnedCharge(o *Owner, kind Kind) Charge {
	return Charge{account: a, owner: o, kind: kind}
}

// Attribute counts n bytes, which may be negative and are charged by other means, as held by o.
func (l *Limiter) Attribute(o *Owner, kind Kind, n int64) { l.owned.add(o, kind, n) }

// Add charges n bytes, which may be negative, to the account and its ancestors without a check.
func (a *Account) Add(n int64) {
	a.mu.Lock()
	defer a.mu.Unlock()
	defer a.attributeLocked()

	for ; a != nil; a = a.parent.Load() {
		a.used.Add(n)
	}
}

// Exceeded returns the innermost account that n more bytes would take past its limit, or nil.
func (a *Account) Exceeded(n int64) *Account {
	for ; a != nil; a = a.parent.Load() {
		if a.used.Load()+n > a.limit {
			return a
		}
	}

	return nil
}

// ExceededWithGrace is like Exceeded, but tolerates an eighth more than each limit.
// Acknowledgements may use that margin, so that messages delivered before the limit was reached can
// be acknowledged.
func (a *Account) ExceededWithGrace(n int64) *Account {
	for ; a != nil; a = a.parent.Load() {
		if a.used.Load()+n > a.limit+a.limit/8 {
			return a
		}
	}

	return nil
}

// Charge is the memory that one object holds in an Account. The zero value holds nothing.
// The object's owner serializes calls.
type Charge struct {
	account *Account
	client  *Client // set if the object ends with that connection
	owner   *Owner
	kind    Kind // set if the object can outlive its connection
	bytes   int64
}

// Bytes returns the size of the charge.
func (c *Charge) Bytes() int64 { return c.bytes }

// Owner returns the owner of a charge from NewOwnedCharge, which may be nil.
func (c *Charge) Owner() *Owner { return c.owner }

// SetOwner transfers a charge from NewOwnedCharge to o, without a check.
func (c *Charge) SetOwner(o *Owner) {
	owned := &c.account.limiter.owned
	owned.add(c.owner, c.kind, -c.bytes)
	owned.add(o, c.kind, c.bytes)
	c.owner = o
}

// Set changes the charge to n bytes, even beyond the account's limit.
func (c *Charge) Set(n int64) {
	if n == c.bytes {
		return
	}

	if c.client != nil {
		c.client.add(resourceObjects, n-c.bytes)
	}

	if c.kind != noKind {
		c.account.limiter.owned.add(c.owner, c.kind, n-c.bytes)
	}

	c.account.Add(n - c.bytes)
	c.bytes = n
}

// TrySet changes the charge to n bytes, or returns the account that has no room for that.
// Lowering a charge always succeeds. Raising it is subject to the fair-share rules, and may evict
// other clients. It does not block.
func (c *Charge) TrySet(n int64) (full *Account) {
	switch {
	case n <= c.bytes:
	case c.client == nil:
		full = c.account.Admit(c.owner, c.kind, n-c.bytes)
	case c.client.growObjects(n - c.bytes):
		c.bytes = n
	default:
		full = c.account
	}

	if full == nil {
		c.Set(n)
	}

	return full
}

// Release returns the memory to the account. Further calls do nothing.
func (c *Charge) Release() { c.Set(0) }

// NewTopicAccount returns the account of one loaded topic, whose limit is Budget.Topic.
func (l *Limiter) NewTopicAccount() *Account {
	a := &Account{
		limiter: l,
		limit:   l.budget.Topic,
		purpose: "the subscriptions, acknowledgements and producer names of one topic",
	}
	a.parent.Store(&l.objects)

	return a
}

// Pin moves an account from NewTopicAccount below Pinned. It cannot be moved back.
func (l *Limiter) Pin(a *Account) {
	a.mu.Lock()
	defer a.mu.Unlock()
	defer a.attributeLocked()

	if a.parent.Swap(&l.pinned) != &l.pinned {
		l.pinned.used.Add(a.used.Load()) // Objects includes it already
	}
}

// IsPinned reports whether Pin was called for a.
func (l *Limiter) IsPinned(a *Account) bool { return a.parent.Load() == &l.pinned }

// FitsForwarding reports whether the uplink may keep another stored topic loaded, with n bytes
// of its own state. Forwarding and Pinned may exceed their limits by 1/32 for that, so that
// topics which were created within the limits are forwarded, also after a restart.
func (l *Limiter) FitsForwarding(n int64) bool {
	fits := func(a *Account) bool { return a.used.Load()+n <= a.limit+a.limit/32 }
	return fits(&l.forwarding) && fits(&l.pinned)
}
