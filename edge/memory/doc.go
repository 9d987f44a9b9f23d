// Package memory divides the broker's memory limit and accounts for its use.
//
// A [Limiter] manages two kinds of memory.
//
// # Buffers
//
// Buffers are short-lived. A caller acquires a [Lease] from a [Pool] before it allocates a buffer,
// and the last user of the buffer releases the lease. A caller that finds a pool exhausted
// waits, which is how backpressure reaches clients.
//
// A slow client can hold leases of PoolPublish and PoolRead for long. Its connection declares them
// as a [Transfer], and these rules keep it from delaying others:
//
//   - A large request is for more than a quarter of the pool's capacity. It is granted if it leaves
//     a quarter free. Otherwise large requests take turns, even above the limit. The broker's own
//     requests do not wait for slow transfers, and a client's request passes one of them.
//   - Requests above [Large] that exceed their pool also take turns with those of the other pools, of at
//     most half a second each.
//   - A quarter of the capacity is reserved for other requests, whatever large leases hold. A transfer
//     may use it only if another role, host or connection holds more than twice as much.
//   - A tiny request, for up to 1/512 of the limit, passes all others and may use another eighth.
//   - While slow transfers hold much of the pool, the waiters of smaller holders go first.
//   - If a request still waits for transfers, the clients below [MinRate] are evicted. If there are
//     none, slow clients of a role or host that holds more than twice as much are evicted.
//
// Work that needs more memory while it holds some, such as decompression, uses [Limiter.Extend] if it knows
// the size and may wait, and otherwise an [Overdraft]. [Limiter.ForceAcquire] only records memory that exists.
//
// # Objects
//
// Objects live as long as a client wants. Each holds a [Charge] against an [Account], and a caller
// that finds an account exhausted is rejected. Accounts form a tree, and a charge counts against
// all ancestors:
//
//	objects           connections, producers, consumers, watchers, and:
//	├─ each topic     its loaded state: subscriptions, acknowledgement state,
//	│                 properties, deduplication state
//	├─ groups         Kafka consumer groups
//	└─ pinned         state that stays in memory without clients: MQTT sessions, and:
//	   ├─ metadata    topic records, tenants, namespaces, policies, open transactions
//	   ├─ forwarding  the uplink's state of routed topics
//	   ├─ retained    the index of retained MQTT messages
//	   └─ each topic  that the uplink or a downlink keeps loaded
//
// State that is already stored is charged without a check, and idle topics are unloaded to
// make room for it. Clients cannot grow pinned beyond seven eighths of objects, but stored
// state can, for example when a route is added. Clients may use one eighth in either case.
// So any topic can be loaded, published to and consumed once other clients have left, also
// after a restart.
//
// # Fair shares
//
// There are no fixed shares, because a thousand sensors may have one role or one address.
//
// What ends with a connection is charged to its [Client]. Clients form a tree of roles, hosts and
// connections, and a loaded topic is attributed to a [User]. The last sixteenth of objects is
// reserved for small holders. When that is used up too, a connection of a role, host or connection that
// holds more than twice as much as the newcomer's is evicted.
//
// What can outlive a connection cannot be evicted, so it must leave room in advance. It has an [Owner]
// and a [Kind], and is admitted only if every account keeps a margin free: 1/32 of the sum of what the
// kind, the role, the host and the connection hold, each taken as its geometric mean with the account's usage.
// Whoever fills an account therefore leaves room for anyone who differs in one of the four, and so do a second
// and a third owner who take what they can. A [Quota] applies the same rule to other limits.
package memory
