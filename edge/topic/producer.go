package topic

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync/atomic"
	"time"

	"wayside/edge"
	"wayside/edge/catalog"
	"wayside/edge/internal/dedup"
)

// Producer is the right of a client to publish on a topic.
type Producer struct {
	topic   *Topic
	opts    edge.ProducerOptions
	name    string
	end     edge.ProducerListener
	peer    edge.Peer
	since   time.Time
	schema  int64 // version, −1 without
	last    int64 // sequence told at creation
	msgIn   atomic.Int64
	bytesIn atomic.Int64
	rate    rate

	// guarded by topic.mu
	closed                      bool
	reason                      error // why our side closed it
	epoch                       int64 // topic epoch, −1 for a shared producer
	seq                         *dedup.Sequence
	becoming                    bool    // its new topic epoch is being written
	duplicateLog, mixedBatchLog quietly // lines about what was dropped, see dropped
	unborn                      bool    // so for the first time: nobody has it yet
	throttled                   int     // sends of it that are held back, see throttle
	leaving                     bool    // its end waits behind them
}

// Name is the producer's name, given or made up.
func (p *Producer) Name() string { return p.name }

// LastSequence is the highest sequence known of the name, −1 without deduplication.
func (p *Producer) LastSequence() int64 { return p.last }

// Version is the version of the producer's schema, −1 without one.
func (p *Producer) SchemaVersion() int64 { return p.schema }

// TopicEpoch returns the epoch that an exclusive producer holds, or that a shared one
// has found, if the topic has ever had an exclusive producer.
func (p *Producer) TopicEpoch() (int64, bool) {
	p.topic.mu.Lock()
	defer p.topic.mu.Unlock()
	return p.epoch, p.epoch >= 0
}

// Ready reports whether the producer may publish; if not, ProducerListener.Ready comes.
func (p *Producer) Ready() bool {
	if p.opts.Access == edge.AccessShared {
		return true
	}
	p.topic.mu.Lock()
	defer p.topic.mu.Unlock()
	return p.topic.producers.owner == p && !p.becoming
}

// AddProducer admits a producer. It may wait for a commit. *InUseError says that a
// living peer may hold the name; ErrUnloaded that the broker has to be asked for the
// topic again.
func (t *Topic) AddProducer(ctx context.Context, o edge.ProducerOptions, end edge.ProducerListener, peer edge.Peer) (*Producer, error) {
	if err := checkProducerName(&o); err != nil {
		return nil, err
	}
	if err := t.retention.hasRoom(); err != nil {
		return nil, err
	}
	if o.Own {
		t.Pin()
	} else if err := t.admitClient(0, "a producer"); err != nil {
		return nil, err
	}
	p := &Producer{topic: t, opts: o, name: o.Name, end: end, peer: peer, since: t.env.cfg.Clock(), schema: -1, epoch: -1, last: -1}
	if p.name == "" {
		p.name = t.env.producerName()
	}
	t.mu.Lock()
	err := t.producers.openLocked()
	t.mu.Unlock()
	if err == nil {
		err = t.policies.Load().CheckProducer(t.name, &o)
	}
	if err == nil {
		err = t.producers.prepareProducer(ctx, p)
	}
	if err == nil {
		err = t.producers.admitProducer(ctx, p)
	}
	if err != nil {
		return nil, err
	}
	return p, nil
}

// openLocked says why a topic takes no producer, whoever it is.
func (ps *producerSet) openLocked() error {
	switch {
	case ps.topic.closed != nil:
		return ps.topic.closed
	case ps.topic.state.Terminated:
		return fmt.Errorf("%w: %s", edge.ErrTerminated, ps.topic.name)
	case len(ps.producers)+len(ps.queue) >= catalog.EffectiveLimit(ps.topic.policies.Load().Producers, ps.topic.env.cfg.ProducersPerTopic):
		return fmt.Errorf("%w: Topic '%s' reached max producers limit", edge.ErrProducerBusy, ps.topic.name)
	}
	return nil
}

// prepareProducer stores what has to exist before the producer does.
func (ps *producerSet) prepareProducer(ctx context.Context, p *Producer) error {
	var err error
	if p.schema, err = ps.topic.env.Schemas.RegisterProducer(ctx, ps.topic.name, p.opts.Schema); err != nil {
		return err
	}
	p.opts.Schema = nil // not needed any more, and not charged
	if sub := p.opts.InitialSubscription; sub != "" && ps.topic.name.IsPersistent() {
		return ps.initialSubscription(ctx, sub)
	}
	return nil
}

// initialSubscription makes the subscription that a producer wants to be there.
func (ps *producerSet) initialSubscription(ctx context.Context, name string) error {
	if ps.topic.AutoSubscribes() {
		return ps.topic.subs.EnsureSubscription(ctx, name)
	}
	if _, err := ps.topic.subs.subscription(ctx, name); err != nil {
		return fmt.Errorf("%w: Could not create the initial subscription due to the auto subscription creation is not allowed", edge.ErrNotAllowed)
	}
	return nil
}

// admitProducer registers name and access.
func (ps *producerSet) admitProducer(ctx context.Context, p *Producer) error {
	ps.topic.mu.Lock()
	err := ps.openLocked()
	if err == nil {
		err = ps.topic.policies.Load().CheckProducer(ps.topic.name, &p.opts) // they may be others by now
	}
	if err == nil {
		err = ps.mayProduce(p)
	}
	if err == nil {
		err = ps.replaceLocked(p)
	}
	if err != nil {
		ps.topic.mu.Unlock()
		return err
	}
	ps.topic.used = time.Now()
	if err = ps.accessLocked(p); err == nil {
		ps.topic.dedup.initSequenceLocked(p)
	}
	p.unborn = p.becoming
	becoming := p.becoming
	ps.topic.mu.Unlock()
	if err != nil || !becoming {
		return err
	}
	return ps.become(ctx, p)
}

// replaceLocked frees a name for its successor, or says who holds it.
func (ps *producerSet) replaceLocked(p *Producer) error {
	old := ps.producers[p.name]
	for _, q := range ps.queue {
		if q.name == p.name {
			old = q
		}
	}
	if old == nil {
		return nil
	}
	if old.opts.PeerKey != nil && old.opts.PeerKey == p.opts.PeerKey && p.opts.Epoch > old.opts.Epoch {
		ps.removeProducerLocked(old)
		return nil
	}
	return &edge.InUseError{
		Err:      edge.ErrProducerBusy,
		Resource: fmt.Sprintf("Producer with name '%s' is already connected to topic '%s'", p.name, ps.topic.name),
		Holder:   old.peer,
	}
}

// Publish hands a message to the ledger and never waits. done runs in line with the
// answers to all other messages of the topic, on the store's goroutine. After
// ErrClosed, ErrStorage or ErrLogFailed nothing is to be answered: the producer is
// closed, and ProducerListener.Closed says so. What the topic's publish rate has no room for
// yet is held back, and the producer's next messages behind it; see Room.
func (p *Producer) Publish(m edge.Message, done func(edge.Receipt, error)) {
	t := p.topic
	t.mu.Lock()
	defer t.mu.Unlock()
	if h := t.publishLimiter.Load(); h != nil && h.throttle(p, m, done) {
		return
	}
	p.publishLocked(m, done)
}

func (p *Producer) publishLocked(m edge.Message, done func(edge.Receipt, error)) {
	t := p.topic
	if err := p.barredLocked(&m); err != nil {
		m.Lease.Release()
		t.ledger.Barrier(func(error) { done(edge.Receipt{}, err) })
		return
	}
	seq := p.seq
	if seq != nil && t.dedup.sequences.Admit(seq, &m.Meta) {
		facts, mixed := m.Meta, seq.HasNewMessages(&m.Meta)
		m.Lease.Release()
		t.ledger.Barrier(func(error) { p.answerDuplicate(seq, &facts, mixed, done) })
		return
	}
	if seq != nil && m.Meta.Chunk.IsChunk() {
		t.accountLocked() // the sequence may now hold the chunk ID
	}
	m.Sequenced, m.Generated = seq != nil, p.generated()
	last := max(m.Meta.HighestSequenceID, m.Meta.SequenceID)
	txn, inTxn := m.Meta.Txn, m.Meta.InTxn
	if inTxn {
		t.txns.txnComingLocked(txn)
	}
	t.ledger.Append(m, func(e edge.Entry, err error) {
		switch {
		case err == nil:
			kept := p.stored(&e, seq)
			done(edge.Receipt{Position: e.Position, Index: e.Index, Kept: kept}, nil)
		case errors.Is(err, edge.ErrBadRequest):
			p.refused(seq, last)
			if inTxn {
				t.txns.txnFailed(txn)
			}
			done(edge.Receipt{}, err)
		default:
			t.producers.failed(err)
			if inTxn {
				t.txns.txnFailed(txn)
			}
			done(edge.Receipt{}, fmt.Errorf("%w: %w", edge.ErrStorage, err))
		}
	})
}

// refused runs on the store's goroutine after a message that no store could take. It
// fails alone, and its sequence, if nothing came behind it, is not known.
func (p *Producer) refused(seq *dedup.Sequence, last int64) {
	if seq == nil {
		return
	}
	p.topic.mu.Lock()
	defer p.topic.mu.Unlock()
	if seq.LastPushed() == last {
		seq.Rollback()
	}
}

// barredLocked says why a message is not taken.
func (p *Producer) barredLocked(m *edge.Message) error {
	t := p.topic
	switch {
	case p.closed:
		return edge.ErrClosed
	case t.state.Terminated:
		return fmt.Errorf("%w: %s", edge.ErrTerminated, t.name)
	case p.opts.Access != edge.AccessShared && (t.producers.owner != p || p.becoming):
		return edge.ErrClosed
	}
	if !p.opts.Own {
		if err := t.policies.Load().CheckMessage(m); err != nil {
			return err
		}
	}
	if m.Meta.InTxn && m.Meta.Marker != 0 {
		return fmt.Errorf("%w: Only the broker writes transaction markers", edge.ErrNotAllowed)
	}
	// A marker is delivered to no subscription, so the uplink would never see it.
	if m.Meta.Marker != 0 && slices.ContainsFunc(*t.subs.wakes.Load(), func(s *Subscription) bool { return t.Reserved(s.name) }) {
		return fmt.Errorf("%w: a message with marker_type cannot be forwarded from %s; publish it without", edge.ErrNotAllowed, t.name)
	}
	if m.Meta.InTxn {
		return t.txns.barsTxnLocked(m.Meta.Txn)
	}
	return nil
}

// stored runs on the store's goroutine when an entry of the producer is durable. It
// reports whether the entry's bytes are kept.
func (p *Producer) stored(e *edge.Entry, seq *dedup.Sequence) (kept bool) {
	n := int64(e.Meta.Messages)
	p.msgIn.Add(n)
	p.bytesIn.Add(int64(len(e.Data)))
	p.topic.counts.in(n, int64(len(e.Data)))
	p.topic.env.counts.in(n, int64(len(e.Data)))
	p.topic.env.shortage.over()
	if seq != nil {
		p.topic.mu.Lock()
		seq.MarkPersisted(&e.Meta)
		p.topic.mu.Unlock()
	}
	return p.topic.appended(e)
}

// answerDuplicate answers a message whose sequence is known: a duplicate only if the
// first one is durable by now.
func (p *Producer) answerDuplicate(seq *dedup.Sequence, f *edge.EntryMetadata, mixed bool, done func(edge.Receipt, error)) {
	p.topic.mu.Lock()
	ok := seq.IsPersisted(f)
	p.topic.mu.Unlock()
	if !ok {
		done(edge.Receipt{}, edge.ErrClosed) // its first append failed, which closed the producer
		return
	}
	p.recordDuplicate(f, mixed)
	done(edge.Receipt{Duplicate: true}, nil)
}

// Refuse puts an answer that the front end has decided in line. The message's grant
// is released.
func (p *Producer) Refuse(m edge.Message, err error, done func(edge.Receipt, error)) {
	m.Lease.Release()
	t := p.topic
	if t.publishLimiter.Load() != nil {
		t.mu.Lock()
		defer t.mu.Unlock()
		if p.throttled > 0 && !p.leaving {
			t.publishLimiter.Load().enqueue(throttledSend{p: p, done: done, refusal: err})
			return
		}
	}
	t.ledger.Barrier(func(error) { done(edge.Receipt{}, err) })
}
