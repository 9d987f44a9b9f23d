package memory

import "sync"

// resource identifies the kind of memory that a holder uses: a Pool, converted, or resourceObjects.
type resource int

const (
	resourceObjects = resource(numPools)
	numResources    = resourceObjects + 1
)

// holderTree records how much of each resource every role, host and connection holds. No operation
// visits more than one path of it, at a cost that is logarithmic in the number of siblings.
type holderTree struct {
	mu      sync.Mutex // leaf lock; guards all holders and the mutable fields of all clients
	root    holder
	clients int64 // open ones
	// evicted is the memory that evicted clients have yet to release. It is no longer part of the tree.
	evicted [numResources]int64
	history Evictions
	closing chan struct{} // closed when a client is evicted, or an evicted one is closed; nil if no caller waits
}

// wakeLocked wakes the callers of Client.AwaitEvicted.
func (t *holderTree) wakeLocked() {
	if t.closing != nil {
		close(t.closing)
		t.closing = nil
	}
}

// holder is a node of a holderTree: the root, a role, a host within a role, or a connection.
type holder struct {
	key      holderKey
	parent   *holder
	children map[holderKey]*holder // only the root and roles have any
	peak     int                   // the state of ShrinkMap
	refs     int                   // attached children, including connections
	client   *Client               // nil unless it is a connection
	held     [numResources]holding
}

// holderKey identifies a role or a host among its siblings.
type holderKey struct {
	name string
	// pending marks the placeholder role of the connections that have not authenticated.
	pending bool
}

// holding is a holder's use of one resource, including that of its descendants.
type holding struct {
	bytes   int64
	index   int        // its index in the parent's holders, if bytes is positive
	holders holderHeap // the children that hold any
}

// child returns the child with the given key, and creates it if necessary.
func (h *holder) child(key holderKey) *holder {
	c := h.children[key]
	if c == nil {
		if h.children == nil {
			h.children = map[holderKey]*holder{}
		}

		c = &holder{key: key}
		h.children[key] = c
		c.attach(h)
	}

	return c
}

// attach puts h and its usage below parent.
func (h *holder) attach(parent *holder) {
	h.parent = parent
	parent.refs++

	for r := range numResources {
		n := h.held[r].bytes
		h.held[r].bytes = 0
		h.add(r, n)
	}
}

// detach takes h and its usage out of the tree, and removes the ancestors that become empty.
func (h *holder) detach() {
	parent := h.parent
	if parent == nil {
		return
	}

	for r := range numResources {
		n := h.held[r].bytes
		h.add(r, -n)
		h.held[r].bytes = n
	}

	h.parent = nil
	if h.client == nil {
		delete(parent.children, h.key)
		parent.children = ShrinkMap(parent.children, &parent.peak)
	}

	parent.refs--
	if parent.refs == 0 {
		parent.detach()
	}
}

// add adds n bytes, which may be negative, to h and its ancestors.
func (h *holder) add(r resource, n int64) {
	for ; h != nil && n != 0; h = h.parent {
		held := &h.held[r]
		before := held.bytes
		held.bytes += n
		if h.parent == nil {
			return
		}

		siblings := &h.parent.held[r].holders
		switch {
		case before <= 0 && held.bytes > 0:
			*siblings = append(*siblings, h)
			siblings.place(r, h, len(*siblings)-1)
		case before > 0 && held.bytes <= 0:
			siblings.remove(r, held.index)
		case held.bytes > 0:
			siblings.place(r, h, held.index)
		}
	}
}

// largestChild returns the child that holds the most of r, or nil if none holds any.
func (h *holder) largestChild(r resource) *holder {
	if len(h.held[r].holders) == 0 {
		return nil
	}

	return h.held[r].holders[0]
}

// largestClient descends from h through the largest children. It returns nil if h holds nothing.
func (h *holder) largestClient(r resource) *Client {
	for h != nil && h.client == nil {
		h = h.largestChild(r)
	}

	if h == nil {
		return nil
	}

	return h.client
}

// dominantHolder returns the role, host or connection from which h may take r: the largest sibling of h or of
// an ancestor, outermost first, that holds more than twice as much as that one would with n more
// bytes. The factor keeps holders of similar size from displacing each other in turn. It returns nil
// if there is none, which means that h is itself among the largest holders at every level.
func (h *holder) dominantHolder(r resource, n int64) *holder {
	if h.parent == nil {
		return nil
	}

	if outer := h.parent.dominantHolder(r, n); outer != nil {
		return outer
	}

	if largest := h.parent.largestChild(r); largest != nil && largest.held[r].bytes > 2*(h.held[r].bytes+n) {
		return largest
	}

	return nil
}

// isBelow reports whether ancestor, which may be nil, is h or one of its ancestors.
func (h *holder) isBelow(ancestor *holder) bool {
	for h != nil && h != ancestor {
		h = h.parent
	}

	return h != nil
}

// holderHeap is a binary max-heap of holders, ordered by their use of one resource. Unlike
// container/heap it does not allocate, which matters on the path of every message.
type holderHeap []*holder

// place stores h at index i, or wherever the order requires from there.
func (q holderHeap) place(r resource, h *holder, i int) {
	bytes := h.held[r].bytes
	moveFrom := func(j int) {
		q[i] = q[j]
		q[i].held[r].index = i
		i = j
	}
	for i > 0 && q[(i-1)/2].held[r].bytes < bytes {
		moveFrom((i - 1) / 2)
	}

	for child := 2*i + 1; child < len(q); child = 2*i + 1 {
		if child+1 < len(q) && q[child+1].held[r].bytes > q[child].held[r].bytes {
			child++
		}

		if q[child].held[r].bytes <= bytes {
			break
		}

		moveFrom(child)
	}

	q[i] = h
	h.held[r].index = i
}

func (q *holderHeap) remove(r resource, i int) {
	n := len(*q) - 1
	last := (*q)[n]
	(*q)[n] = nil
	*q = (*q)[:n]
	if i < n {
		q.place(r, last, i)
	}
}
