package kafka

import (
	"container/list"
	"context"
	"fmt"
	"strings"
	"sync"
	"time"

	"wayside/edge"
	"wayside/edge/catalog"
	"wayside/edge/frontend/kafka/internal/record"
	"wayside/edge/inproc"
	"wayside/edge/memory"
)

const (
	// producerTimeout is how long a producer is kept without a batch. Its sequence stays with the topic.
	producerTimeout = time.Minute
	// producerBytes estimates the memory of a producer with its counterpart in the core and its recent
	// appends, without strings.
	producerBytes = 2 << 10
	// appendBytes estimates the memory of an append apart from its entry.
	appendBytes = 512
	// metadataAllowance is the part of a topic's maximum message size that is left for the metadata of an entry.
	metadataAllowance = 2 << 10
)

// producerTable holds the server's producers. Each is charged to the connection that created it. At
// the table's limit, a new one replaces the one that has been idle longest. It is safe for concurrent use.
type producerTable struct {
	srv       *Server
	converter converter
	stop      context.CancelFunc
	wg        sync.WaitGroup

	mu    sync.Mutex // is locked before the locks of the core
	byKey map[producerKey]*producer
	byUse list.List // holds *producer, least recently used first
	peak  int       // see memory.ShrinkMap
}

// newProducerTable returns an empty table, which the caller must close.
func newProducerTable(s *Server) *producerTable {
	ctx, stop := context.WithCancel(s.ctx)
	t := &producerTable{
		srv: s, converter: converter{srv: s, overdraft: s.broker.Memory().NewOverdraft(memory.PoolPublish)}, stop: stop,
		byKey: map[producerKey]*producer{},
	}
	t.wg.Go(func() {
		ticker := time.NewTicker(producerTimeout / 6)
		defer ticker.Stop()

		for {
			select {
			case <-ticker.C:
				t.expire(time.Now())
			case <-ctx.Done():
				return
			}
		}
	})

	return t
}

// limit returns how many producers the table may hold. Their number cannot be reduced by closing
// connections, so they get only a quarter of the memory that is left for clients.
func (t *producerTable) limit() int {
	return int(t.srv.broker.Memory().ClientCapacity() / 4 / producerBytes)
}

// acquire returns the producer for key with its lock held, and creates it for c if necessary. The caller
// must call release. The error wraps edge.ErrLimit.
func (t *producerTable) acquire(c *memory.Client, key producerKey) (*producer, error) {
	p := t.use(key)
	if p == nil {
		charge, err := t.srv.broker.Reserve(c, producerBytes+int64(len(key.topic)+len(key.role)), "a Kafka producer")
		if err != nil {
			return nil, err
		}

		if p, err = t.add(key, charge); err != nil {
			return nil, err
		}
	}

	p.mu.Lock()

	return p, nil
}

func (t *producerTable) release(p *producer) {
	p.mu.Unlock()
	t.mu.Lock()
	defer t.mu.Unlock()

	p.users--
	p.lastUsed = time.Now()
	t.byUse.MoveToBack(p.position)
}

// use returns the producer for key with one more user, or nil.
func (t *producerTable) use(key producerKey) *producer {
	t.mu.Lock()
	defer t.mu.Unlock()

	p := t.byKey[key]
	if p != nil {
		p.users++
	}

	return p
}

// add is like use, but creates a missing producer. It takes over charge.
func (t *producerTable) add(key producerKey, charge memory.Charge) (*producer, error) {
	t.mu.Lock()
	defer t.mu.Unlock()

	p := t.byKey[key]
	switch {
	case p != nil:
		charge.Release()
	case !t.makeRoomLocked():
		charge.Release()
		return nil, edge.WithHint(edge.ErrLimit, "%d Kafka producers are writing at once; raise limits.memory",
			len(t.byKey))
	default:
		key.topic = strings.Clone(key.topic)
		p = &producer{srv: t.srv, key: key, charge: charge}
		t.byKey[key] = p
		p.position = t.byUse.PushBack(p)
	}

	p.users++

	return p, nil
}

// makeRoomLocked removes the producers that have been idle longest until another one fits, and reports
// whether it does.
func (t *producerTable) makeRoomLocked() bool {
	limit := t.limit()
	for e := t.byUse.Front(); e != nil && len(t.byKey) >= limit; {
		p := e.Value.(*producer)
		e = e.Next()
		if p.users == 0 && !p.busy() {
			t.removeLocked(p)
		}
	}

	return len(t.byKey) < limit
}

// removeLocked removes a producer without users.
func (t *producerTable) removeLocked(p *producer) {
	p.closeLink()
	p.charge.Release()
	delete(t.byKey, p.key)
	t.byUse.Remove(p.position)
	t.byKey = memory.ShrinkMap(t.byKey, &t.peak)
}

// expire removes the producers that have been idle for producerTimeout at now.
func (t *producerTable) expire(now time.Time) {
	t.mu.Lock()
	defer t.mu.Unlock()

	for _, p := range t.byKey {
		if p.users == 0 && now.Sub(p.lastUsed) >= producerTimeout && !p.busy() {
			t.removeLocked(p)
		}
	}

	if len(t.byKey) == 0 {
		t.converter.close() // only the user of a producer converts, so this does not wait
	}
}

// close removes all producers. The server's connections must have ended.
func (t *producerTable) close() {
	t.stop()
	t.wg.Wait()
	t.mu.Lock()
	defer t.mu.Unlock()

	for _, p := range t.byKey {
		t.removeLocked(p)
	}

	t.converter.close()
}

// converter turns batches into messages within the memory limit.
//
// Its callers hold the publish memory of their requests, so a conversion uses an overdraft.
type converter struct {
	srv       *Server
	overdraft *memory.Overdraft

	mu      sync.Mutex // held during a conversion
	records record.Converter
}

// convert returns the messages for a batch, which the policies of the topic name allow. When their
// appends have ended, the caller must pass kept to c.overdraft.Repay.
func (c *converter) convert(
	name edge.TopicName, b *record.Batch, from record.Origin,
) (messages []edge.Message, kept int64, err error) {
	s := c.srv
	if err := c.overdraft.Begin(s.ctx); err != nil {
		return nil, 0, err
	}

	defer c.overdraft.End()

	c.mu.Lock()
	defer c.mu.Unlock()

	scratch := s.broker.Memory().ForceAcquire(memory.PoolPublish, 0)
	// Pulsar consumers accept no more than MaxMessageSize. The uplink, rules and MQTT read no more than
	// MaxUncompressedSize.
	size := min(s.opts.MaxMessageSize, s.broker.Options().MaxUncompressedSize)
	limits := record.Limits{Batch: s.maxBatchSize(), Record: size, Entry: size}
	policies := s.broker.Catalog().Effective(name)
	if limit := policies.MessageSize; limit != nil && *limit > 0 {
		limits.Entry = int(min(int64(size), *limit-min(*limit/2, metadataAllowance)))
	}

	from.Received = s.broker.Options().Clock().UnixMilli()
	entries, err := c.records.Entries(b, from, limits, &scratch)
	messages = make([]edge.Message, len(entries))
	for i := 0; i < len(entries) && err == nil; i++ {
		messages[i], err = inproc.NewMessage(from.Producer, entries[i], s.broker.Clock().Now())
		if err == nil {
			err = checkPolicies(&messages[i], policies)
		}
	}

	if err != nil {
		scratch.Release()
		return nil, 0, err
	}

	for i := range messages {
		messages[i].Lease = scratch.Split(int64(len(entries[i])) + appendBytes)
		kept += messages[i].Lease.Bytes()
	}

	scratch.Release()

	return messages, c.overdraft.KeepIfOverdrawn(kept), nil
}

// maxBatchSize returns the limit for a batch in bytes. It leaves room for Pulsar's format of a batch of
// Options.MaxMessageSize. A batch can be in memory three times: as it is sent, uncompressed and converted.
func (s *Server) maxBatchSize() int {
	return max(int(min(s.broker.Memory().Budget().KafkaBatch, 100<<20)), s.opts.MaxMessageSize/4*5)
}

// checkPolicies checks a message against the topic's policies. The core checks them too, but reports the
// result only after the producer may have published its next batch.
func checkPolicies(m *edge.Message, policies *catalog.Policies) error {
	if limit := policies.MessageSize; limit != nil && *limit > 0 && int64(len(m.Data)) > *limit {
		return fmt.Errorf("%w: it needs %d bytes, and the topic's maximum message size is %d",
			record.ErrTooLarge, len(m.Data), *limit)
	}

	return policies.CheckMessage(m)
}

// close frees the decoders until they are needed again.
func (c *converter) close() {
	c.mu.Lock()
	defer c.mu.Unlock()

	c.records.Close()
}
