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
// # Objects
//
// Objects live as long as a client wants. Each holds a [Charge] against an [Account], and a caller
// that finds an account exhausted is rejected. Accounts form a tree, and a charge counts against
// all ancestors:
//
//	objects           connections, producers, consumers, watchers, and:
//	├─ each topic     its loaded state: subscriptions, acknowledgement state,
//	│                 properties, deduplication state
//	└─ pinned         state that stays in memory without clients:
//	   ├─ metadata    topic records, tenants, namespaces, policies, open transactions
//	   ├─ forwarding  the uplink's state of routed topics
//	   └─ each topic  that the uplink or a downlink keeps loaded
//
// State that is already stored is charged without a check, and idle topics are unloaded to
// make room for it. Clients cannot grow pinned beyond seven eighths of objects, but stored
// state can, for example when a route is added. Clients may use one eighth in either case.
// So any topic can be loaded, published to and consumed once other clients have left, also
// after a restart.
package memory
