package memory

// Pool identifies a share of the memory limit that is reserved for buffers.
type Pool int

// The pools. The fixed cost of the runtime and the program has none.
const (
	PoolPublish      Pool = iota // frames between the socket and the disk
	PoolRead                     // entries read for dispatch, and connections' write queues
	PoolSubscription             // pending acks and redelivery queues, 50 bytes per entry
	PoolCache                    // the entry cache
	PoolUplink                   // the uplink's in-flight messages
	numPools
)

// Limiter divides the memory limit into pools and accounts. It is safe for concurrent use.
type Limiter struct {
	pools      [numPools]poolState
	overcommit overcommitLock
	limit      int64
	objects    Account
	pinned     Account
	metadata   Account
	forwarding Account
	retained   Account
	groups     Account
	holders    holderTree // tracks memory that is released with a connection
	owned      usageTable // tracks memory that can outlive a connection
}

// NewLimiter returns a limiter for limit bytes. Three quarters are divided 4:4:2:1:3 among PoolPublish,
// PoolRead, PoolSubscription, PoolCache and PoolUplink. Objects borrow from PoolPublish, PoolRead and PoolCache.
// So that the garbage collector has room, objects may use nine sixteenths of limit, which is 36 MiB of 64 MiB.
func NewLimiter(limit int64) *Limiter {
	l := &Limiter{limit: limit}
	rest := limit - limit/4
	for pool, part := range [numPools]int64{4, 4, 2, 1, 3} {
		l.pools[pool].id, l.pools[pool].holders, l.pools[pool].limit = Pool(pool), &l.holders, rest*part/14
		l.pools[pool].overcommit = &l.overcommit
	}
	l.objects.limit = limit / 16 * 9
	l.objects.purpose = "connections, producers, consumers and loaded topics"
	// One owner can fill eight ninths of an account, so it can use three eighths of objects for metadata.
	l.metadata.limit, l.metadata.purpose = l.objects.limit/64*27, "topics, namespaces, policies and open transactions"
	// This limit leaves room in pinned for the routed topics themselves, and room for the garbage collector.
	l.forwarding.limit = limit / 16 * 3
	l.forwarding.purpose = "topics with an uplink route or another built-in consumer"
	l.pinned.limit, l.pinned.purpose = l.objects.limit/8*7, "metadata, MQTT sessions, retained messages and routed topics"
	l.retained.limit, l.retained.purpose = l.objects.limit/2, KindRetained.String()
	l.groups.limit, l.groups.purpose = l.objects.limit/4, KindGroups.String()
	l.pinned.mixed, l.metadata.mixed = true, true
	for _, a := range []*Account{&l.objects, &l.pinned, &l.metadata, &l.forwarding, &l.retained, &l.groups} {
		a.limiter = l
	}
	l.retained.parent.Store(&l.pinned)
	l.groups.parent.Store(&l.objects)
	l.pinned.parent.Store(&l.objects)
	l.metadata.parent.Store(&l.pinned)
	l.forwarding.parent.Store(&l.pinned)
	for _, pool := range []Pool{PoolPublish, PoolRead, PoolCache} {
		l.pools[pool].objects = &l.objects
	}
	l.pools[PoolPublish].hasReserve, l.pools[PoolRead].hasReserve = true, true
	return l
}

// Limit returns the total memory limit in bytes.
func (l *Limiter) Limit() int64 { return l.limit }

// Objects returns the account of all objects that clients create.
func (l *Limiter) Objects() *Account { return &l.objects }

// Pinned returns the part of Objects that stays in memory without clients: Metadata, Forwarding, Retained,
// MQTT sessions, and the topics that the broker's own producers and consumers keep loaded.
func (l *Limiter) Pinned() *Account { return &l.pinned }

// Metadata returns the part of Objects that holds topic records, the catalog and open transactions.
func (l *Limiter) Metadata() *Account { return &l.metadata }

// Forwarding returns the part of Objects that the uplink holds for routed topics.
func (l *Limiter) Forwarding() *Account { return &l.forwarding }

// Retained returns the part of Pinned that holds the index of retained MQTT messages.
func (l *Limiter) Retained() *Account { return &l.retained }

// Groups returns the part of Objects that holds the consumer groups that a front end coordinates.
func (l *Limiter) Groups() *Account { return &l.groups }

// borrowed returns how much of the pool objects have borrowed: nothing while they use up to a third
// of their limit, rising linearly to seven eighths of the pool at their limit.
func (st *poolState) borrowed() int64 {
	if st.objects == nil {
		return 0
	}
	used, limit := st.objects.Usage()
	if used <= limit/3 {
		return 0
	}
	return int64(float64(st.limit/8*7) * float64(min(used, limit)-limit/3) / float64(limit-limit/3))
}

// Usage returns the reserved bytes and the limit of a pool.
func (l *Limiter) Usage(pool Pool) (used, limit int64) {
	st := &l.pools[pool]
	st.mu.Lock()
	defer st.mu.Unlock()
	return st.used, st.limit
}

// Capacity returns the bytes of a pool that leases may hold at present: its limit, minus what
// objects have borrowed.
func (l *Limiter) Capacity(pool Pool) int64 { return l.pools[pool].capacity() }
