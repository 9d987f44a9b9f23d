// Package backend holds what the handlers of the admin listener share: the broker, the
// addresses under which clients reach it, and the operations on topics and namespaces that
// several groups of endpoints need.
//
// Two properties of the broker shape these operations. A name can denote a partitioned topic,
// which exists only as metadata, so most requests apply to each of its partitions. And a topic
// can be unloaded at any time, so handlers access it only within [Backend.WithTopic], which
// retries on the reloaded topic.
package backend

import (
	"context"
	"log/slog"
	"time"

	"wayside/edge"
	"wayside/edge/broker"
	"wayside/edge/memory"
)

// Backend is the broker as the admin handlers use it. It is safe for concurrent use.
type Backend struct {
	Broker  *broker.Broker
	Log     *slog.Logger
	Cluster string // the name of the only cluster

	listeners Listeners
	reading   chan struct{} // semaphore for LockEntries
}

// New returns a Backend for b.
func New(b *broker.Broker, log *slog.Logger, cluster string, listeners Listeners) *Backend {
	return &Backend{Broker: b, Log: log, Cluster: cluster, listeners: listeners, reading: make(chan struct{}, 1)}
}

// LockEntries blocks until the caller is the only request that may read and decompress
// entries, which bounds their memory. The caller must call unlock when it no longer holds any.
func (b *Backend) LockEntries(ctx context.Context) (unlock func(), err error) {
	select {
	case b.reading <- struct{}{}:
		return func() { <-b.reading }, nil
	case <-ctx.Done():
		return nil, ctx.Err()
	}
}

// PoolUsage is the use of one part of the memory limit, in bytes.
type PoolUsage struct {
	Name  string `json:"name" label:"share"`
	Used  int64  `json:"used" metric:"wayside_memory_share_used_bytes" help:"Bytes in use in one share of the memory limit."`
	Limit int64  `json:"limit" metric:"wayside_memory_share_limit_bytes" help:"Size of one share of the memory limit in bytes."`
}

// MemoryUsage returns the use of the memory pools and of the main accounts. The accounts that
// it omits are parts of "objects".
func (b *Backend) MemoryUsage() (all []PoolUsage) {
	limiter := b.Broker.Memory()
	for _, p := range []struct {
		name string
		pool memory.Pool
	}{
		{"publish", memory.PoolPublish}, {"read", memory.PoolRead}, {"subscription", memory.PoolSubscription},
		{"tail", memory.PoolCache}, {"uplink", memory.PoolUplink},
	} {
		used, limit := limiter.Usage(p.pool)
		all = append(all, PoolUsage{p.name, used, limit})
	}

	for _, a := range []struct {
		name    string
		account *memory.Account
	}{
		{"objects", limiter.Objects()},
		{"pinned", limiter.Pinned()},
		{"metadata", limiter.Metadata()},
		{"forwarding", limiter.Forwarding()},
	} {
		used, limit := a.account.Usage()
		all = append(all, PoolUsage{a.name, used, limit})
	}

	return all
}

// EstimateBacklog estimates the backlog of an unloaded topic in entries, assuming that all
// entries have the same size.
func EstimateBacklog(t *edge.TopicSummary) int64 {
	if t.Bytes <= 0 {
		return 0
	}

	return int64(float64(t.Entries) * float64(t.BacklogBytes) / float64(t.Bytes))
}

// CountTimeout bounds the disk reads that one request spends on counting backlogs in messages.
const CountTimeout = time.Second
