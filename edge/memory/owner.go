package memory

import (
	"context"
	"fmt"
	"math"
	"sync"
)

// Owner identifies the connection or request that has created something which can outlive it. A nil
// *Owner stands for the broker itself, or for an owner that is not known after a restart.
type Owner struct {
	role, host string
	client     *Client // nil unless its connection is open; guarded by holderTree.mu
}

// NewOwner returns an owner without a connection. role and host are "" if they are not known.
func NewOwner(role, host string) *Owner { return &Owner{role: role, host: host} }

// Role returns the owner's role, or "".
func (o *Owner) Role() string {
	if o == nil {
		return ""
	}

	return o.role
}

// Host returns the owner's address without a port, or "".
func (o *Owner) Host() string {
	if o == nil {
		return ""
	}

	return o.host
}

type ownerKey struct{}

// WithOwner returns a context for requests whose topics, subscriptions and policies belong to o.
func WithOwner(ctx context.Context, o *Owner) context.Context {
	return context.WithValue(ctx, ownerKey{}, o)
}

// OwnerFrom returns the owner that WithOwner has attached to ctx, or nil.
func OwnerFrom(ctx context.Context) *Owner {
	o, _ := ctx.Value(ownerKey{}).(*Owner)
	return o
}

// Kind is a class of state that can outlive its owner's connection.
type Kind uint8

// The kinds of state.
const (
	noKind Kind = iota
	KindTopics
	KindSubscriptions
	KindCatalog
	KindTransactions
	KindSessions
	KindRetained
	KindGroups
	numKinds
)

// String names the kind as a plural noun phrase.
func (k Kind) String() string {
	return [numKinds]string{
		KindTopics: "topics", KindSubscriptions: "subscriptions", KindCatalog: "tenants, namespaces and policies",
		KindTransactions: "open transactions", KindSessions: "persistent MQTT sessions and their wills",
		KindRetained: "retained MQTT messages", KindGroups: "consumer groups",
	}[k]
}

// marginDivisor sets the fraction of its usage that an owner must leave free for others.
const marginDivisor = 32

// usageTable records how much of one resource each kind, role, host and owner holds. It is safe for
// concurrent use, and every operation takes constant time.
type usageTable struct {
	mu           sync.Mutex // leaf lock
	kinds        [numKinds]int64
	roles, hosts tally[string]
	owners       tally[*Owner]
}

// tally holds an amount for each key other than the zero value.
type tally[K comparable] struct {
	amounts map[K]int64
	peak    int // the state of ShrinkMap
	// largest is the key with the largest amount, unless that amount has fallen since the others
	// last changed.
	largest K
}

func (t *tally[K]) add(key K, n int64) {
	var none K
	if key == none {
		return
	}

	if t.amounts == nil {
		t.amounts = map[K]int64{}
	}

	t.amounts[key] += n
	switch amount := t.amounts[key]; {
	case amount == 0:
		delete(t.amounts, key)
		t.amounts = ShrinkMap(t.amounts, &t.peak)
	case amount > t.amounts[t.largest]:
		t.largest = key
	}
}

func (h *usageTable) add(o *Owner, kind Kind, n int64) {
	h.mu.Lock()
	defer h.mu.Unlock()

	h.kinds[kind] += n
	if o != nil {
		h.roles.add(o.role, n)
		h.hosts.add(o.host, n)
		h.owners.add(o, n)
	}
}

// ownerUsage is the usage of an owner's kind, of its role, of its host and of the owner itself. The usage
// of an unknown role or host is zero.
type ownerUsage struct{ kind, role, host, own int64 }

// usageWith returns the usage that o would have after adding n.
func (h *usageTable) usageWith(o *Owner, kind Kind, n int64) (s ownerUsage) {
	h.mu.Lock()
	defer h.mu.Unlock()

	if kind != noKind {
		s.kind = h.kinds[kind] + n
	}

	if o == nil {
		return s
	}

	s.own = h.owners.amounts[o] + n
	if o.role != "" {
		s.role = h.roles.amounts[o.role] + n
	}

	if o.host != "" {
		s.host = h.hosts.amounts[o.host] + n
	}

	return s
}

// margin returns how much of a resource must stay free, given its total usage. An owner that differs
// from a large one in kind, role, host or connection needs a smaller margin, and so still finds room.
// Each term is a geometric mean with used. With a plain sum, a second and a third large owner, which
// get only what the first has left, would leave almost nothing free.
func (s ownerUsage) margin(used int64) int64 {
	var sum float64
	for _, held := range []int64{s.kind, s.role, s.host, s.own} {
		sum += math.Sqrt(float64(max(min(held, used), 0)) * float64(used))
	}

	return int64(sum) / marginDivisor
}

// largestKind returns the kind that holds the most, and that amount.
func (h *usageTable) largestKind() (kind Kind, n int64) {
	h.mu.Lock()
	defer h.mu.Unlock()

	for k, amount := range h.kinds {
		if amount > n {
			kind = Kind(k)
			n = amount
		}
	}

	return kind, n
}

// describeLargest names the largest role and host with their amounts, or returns "".
func (h *usageTable) describeLargest(format func(int64) string) string {
	h.mu.Lock()
	defer h.mu.Unlock()

	role := h.roles.largest
	host := h.hosts.largest
	ofRole := h.roles.amounts[role]
	ofHost := h.hosts.amounts[host]
	switch {
	case ofRole > 0 && ofHost > 0:
		return fmt.Sprintf("role %q has created %s, and host %s %s", role, format(ofRole), host, format(ofHost))
	case ofRole > 0:
		return fmt.Sprintf("role %q has created %s", role, format(ofRole))
	case ofHost > 0:
		return fmt.Sprintf("host %s has created %s", host, format(ofHost))
	}

	return ""
}

// Quota shares a limit other than memory, such as a number of sessions, among owners by the same
// rule as accounts do. It is safe for concurrent use.
type Quota struct {
	mu    sync.Mutex // before held.mu
	limit int64
	used  int64
	held  usageTable
}

// NewQuota returns an unused quota of limit units.
func NewQuota(limit int64) *Quota { return &Quota{limit: limit} }

// SetLimit changes the limit. Units that are in use stay so, even above it.
func (q *Quota) SetLimit(limit int64) {
	q.mu.Lock()
	defer q.mu.Unlock()

	q.limit = limit
}

// Fits reports whether o may take n more units and still leave room for smaller holders.
func (q *Quota) Fits(o *Owner, n int64) bool {
	q.mu.Lock()
	defer q.mu.Unlock()

	used := q.used + n

	return used+q.held.usageWith(o, noKind, n).margin(used) <= q.limit
}

// Add records that o holds n more units, without a check. n may be negative.
func (q *Quota) Add(o *Owner, n int64) {
	q.mu.Lock()
	defer q.mu.Unlock()

	q.used += n
	q.held.add(o, noKind, n)
}

// Usage returns the units that are in use, and the limit.
func (q *Quota) Usage() (used, limit int64) {
	q.mu.Lock()
	defer q.mu.Unlock()

	return q.used, q.limit
}

// LargestOwners names the role and the host that hold the most, for an operator, or returns "".
func (q *Quota) LargestOwners() string {
	return q.held.describeLargest(func(n int64) string { return fmt.Sprint(n) })
}
