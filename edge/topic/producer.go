package topic

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync/atomic"
	"time"

	"wayside/edge"
	"wayside/edge/internal/dedup"
)

// Producer is the right of a client to publish on a topic.
type Producer struct {
	topic         *Topic
	opts          edge.ProducerOptions
	name          string
	listener      edge.ProducerListener
	peer          edge.Peer
	connected     time.Time
	schemaVersion int64 // version, −1 without
	lastSequence  int64 // sequence told at creation
	msgIn         atomic.Int64
	bytesIn       atomic.Int64
	rate          rateMeter

	// guarded by topic.mu
	closed       bool
	closeReason  error // why our side closed it
	epoch        int64 // topic epoch, −1 for a shared producer
	seq          *dedup.Sequence
	epochPending bool // its new topic epoch is being written
	creating     bool // so for the first time: nobody has it yet
	throttled    int  // sends of it that are held back, see throttle
	closing      bool // its end waits behind them
}

// Name is the producer's name, given or made up.
func (p *Producer) Name() string { return p.name }

// LastSequence is the highest sequence known of the name, −1 without deduplication.
func (p *Producer) LastSequence() int64 { return p.lastSequence }

// Version is the version of the producer's schema, −1 without one.
func (p *Producer) SchemaVersion() int64 { return p.schemaVersion }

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
	return p.topic.producers.exclusive == p && !p.epochPending
}

// AddProducer admits a producer. It may wait for a commit. *InUseError says that a
// living peer may hold the name; ErrUnloaded that the broker has to be asked for the
// topic again.
func (t *Topic) AddProducer(ctx context.Context, o edge.ProducerOptions, end edge.ProducerListener, peer edge.Peer) (*Producer, error) {
	if err := checkProducerName(&o); err != nil {
		return nil, err
	}
	if err := t.retention.checkNewProducer(); err != nil {
		return nil, err
	}
	if o.System {
		t.Pin()
	} else if err := t.admitClient(0, "a producer"); err != nil {
		return nil, err
	}
	p := &Producer{topic: t, opts: o, name: o.Name, listener: end, peer: peer, connected: t.env.cfg.Clock(), schemaVersion: -1, epoch: -1, lastSequence: -1}
	if p.name == "" {
		p.name = t.env.producerName()
	}
	t.mu.Lock()
	err := t.producers.checkOpenLocked()
	t.mu.Unlock()
	if err == nil {
		err = t.policies.Load().CheckProducer(t.name, &o)
	}
	if err == nil {
		err = t.producers.prepare(ctx, p)
	}
	if err == nil {
		err = t.producers.add(ctx, p)
	}
	if err != nil {
		return nil, err
	}
	return p, nil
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
	if err := p.checkMessageLocked(&m); err != nil {
		m.Lease.Release()
		t.log.Barrier(func(error) { done(edge.Receipt{}, err) })
		return
	}
	seq := p.seq
	if seq != nil && t.dedup.table.Admit(seq, &m.Meta) {
		facts, mixed := m.Meta, seq.HasNewMessages(&m.Meta)
		m.Lease.Release()
		t.log.Barrier(func(error) { p.answerDuplicate(seq, &facts, mixed, done) })
		return
	}
	if seq != nil && m.Meta.Chunk.IsChunk() {
		t.chargeLocked() // the sequence may now hold the chunk ID
	}
	m.Sequenced, m.Generated = seq != nil, p.generated()
	last := max(m.Meta.HighestSequenceID, m.Meta.SequenceID)
	txn, inTxn := m.Meta.Txn, m.Meta.InTxn
	if inTxn {
		t.txns.beginAppendLocked(txn)
	}
	t.log.Append(m, func(e edge.Entry, err error) {
		switch {
		case err == nil:
			kept := p.onStored(&e, seq)
			done(edge.Receipt{Position: e.Position, Index: e.Index, Kept: kept}, nil)
		case errors.Is(err, edge.ErrBadRequest):
			p.onRejected(seq, last)
			if inTxn {
				t.txns.onAppendFailed(txn)
			}
			done(edge.Receipt{}, err)
		default:
			t.producers.onAppendFailed(err)
			if inTxn {
				t.txns.onAppendFailed(txn)
			}
			done(edge.Receipt{}, fmt.Errorf("%w: %w", edge.ErrStorage, err))
		}
	})
}

// onRejected runs on the store's goroutine after a message that no store could take. It
// fails alone, and its sequence, if nothing came behind it, is not known.
func (p *Producer) onRejected(seq *dedup.Sequence, last int64) {
	if seq == nil {
		return
	}
	p.topic.mu.Lock()
	defer p.topic.mu.Unlock()
	if seq.LastPushed() == last {
		seq.Rollback()
	}
}

// checkMessageLocked says why a message is not taken.
func (p *Producer) checkMessageLocked(m *edge.Message) error {
	t := p.topic
	switch {
	case p.closed:
		return edge.ErrClosed
	case t.state.Terminated:
		return fmt.Errorf("%w: %s", edge.ErrTerminated, t.name)
	case p.opts.Access != edge.AccessShared && (t.producers.exclusive != p || p.epochPending):
		return edge.ErrClosed
	}
	if !p.opts.System {
		if err := t.policies.Load().CheckMessage(m); err != nil {
			return err
		}
	}
	if m.Meta.InTxn && m.Meta.Marker != 0 {
		return fmt.Errorf("%w: Only the broker writes transaction markers", edge.ErrNotAllowed)
	}
	// A marker is delivered to no subscription, so the uplink would never see it.
	if m.Meta.Marker != 0 && slices.ContainsFunc(*t.subs.snapshot.Load(), func(s *Subscription) bool { return t.IsProtected(s.name) }) {
		return fmt.Errorf("%w: a message with marker_type cannot be forwarded from %s; publish it without", edge.ErrNotAllowed, t.name)
	}
	if m.Meta.InTxn {
		return t.txns.checkPublishLocked(m.Meta.Txn)
	}
	return nil
}

// onStored runs on the store's goroutine when an entry of the producer is durable. It
// reports whether the entry's bytes are kept.
func (p *Producer) onStored(e *edge.Entry, seq *dedup.Sequence) (kept bool) {
	n := int64(e.Meta.Messages)
	p.msgIn.Add(n)
	p.bytesIn.Add(int64(len(e.Data)))
	p.topic.counts.addIn(n, int64(len(e.Data)))
	p.topic.env.counts.addIn(n, int64(len(e.Data)))
	p.topic.env.diskFull.clear()
	if seq != nil {
		p.topic.mu.Lock()
		seq.MarkPersisted(&e.Meta)
		p.topic.mu.Unlock()
	}
	return p.topic.onAppended(e)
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

// Reject puts an answer that the front end has decided in line. The message's grant
// is released.
func (p *Producer) Reject(m edge.Message, err error, done func(edge.Receipt, error)) {
	m.Lease.Release()
	t := p.topic
	if t.publishLimiter.Load() != nil {
		t.mu.Lock()
		defer t.mu.Unlock()
		if p.throttled > 0 && !p.closing {
			t.publishLimiter.Load().enqueue(throttledSend{p: p, done: done, refusal: err})
			return
		}
	}
	t.log.Barrier(func(error) { done(edge.Receipt{}, err) })
}

// Close ends the producer for its client. done runs behind all its answers, and so the
// end waits for what is held back. With nil for done the client is gone: what is held
// back is dropped.
func (p *Producer) Close(done func()) {
	t := p.topic
	t.mu.Lock()
	defer t.mu.Unlock()
	if done != nil && p.throttled > 0 && !p.closing {
		p.closing = true
		t.publishLimiter.Load().enqueue(throttledSend{p: p, onClosed: done})
		return
	}
	p.closeLocked(done)
}

func (p *Producer) closeLocked(done func()) {
	t := p.topic
	t.producers.removeLocked(p)
	if done == nil {
		done = func() {}
	}
	t.log.Barrier(func(error) { done() })
}
