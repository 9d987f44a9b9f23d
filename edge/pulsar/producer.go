package pulsar

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"sync/atomic"
	"time"

	"google.golang.org/protobuf/proto"

	"wayside/edge"
	"wayside/edge/broker"
	"wayside/edge/memory"
	"wayside/wire/pulsarpb"
)

// producer is a table entry, and the end of a core's producer.
type producer struct {
	place
	s       *session
	topic   edge.TopicName
	name    string           // as requested; empty if the broker chooses it
	request uint64           // of its PRODUCER
	core    *broker.Producer // set before it is ready
	waits   atomic.Bool      // for exclusive access; sending is a breach until then
	owed    *owed            // with those of the same id before
	ending  atomic.Bool      // one of its sends was not answered: its end follows

	// guarded by the outbox's lock
	turn   bool   // it has become the exclusive one, which its client does not know
	epoch  *int64 // topic epoch of an exclusive one
	reason error  // why the broker closed it, until its client is told
}

// owed is the lowest sequence that was sent and not answered, since the broker had closed the
// producer; below zero for none. It comes again first, and nothing may pass it: the Go client
// can write what it sends for the old producer behind its request for the new one, where that
// would be stored, and those before it pass for duplicates. A new connection has no such past.
type owed struct{ atomic.Int64 }

func newOwed() *owed {
	o := &owed{}
	o.Store(-1)
	return o
}

// note is told of a SEND that is not answered.
func (o *owed) note(sequence int64) {
	for {
		now := o.Load()
		if now >= 0 && now <= sequence || o.CompareAndSwap(now, sequence) {
			return
		}
	}
}

// passes reports whether a SEND is in its turn.
func (o *owed) passes(sequence int64) bool {
	first := o.Load()
	if first < 0 {
		return true
	}
	return sequence <= first && o.CompareAndSwap(first, -1)
}

// producerKey tells the core which producer is the successor of which.
type producerKey struct {
	s  *session
	id uint64
}

func (s *session) handleProducer(c *pulsarpb.BaseCommand) error {
	m := c.GetProducer()
	owed := newOwed()
	var before *producer
	if p, ok := s.producers.find(m.GetProducerId()); ok {
		before, owed = p, p.owed
		switch p.state.Load() {
		case creating, closing:
			s.replyError(m.GetRequestId(), pulsarpb.ServerError_ServiceNotReady, "Producer is already present on the connection")
			return nil
		case ready:
			s.out.settle(func() proto.Message { return p.success(m.GetRequestId(), !p.waits.Load()) })
			return nil
		}
	}
	name, o, err := s.producerOptions(m)
	if err == nil {
		err = s.producers.admit("producers")
	}
	var memory memory.Charge
	if err == nil {
		memory, err = s.reserve(objectBytes(producerBytes, o.Metadata, o.Name, o.InitialSubscription), "a producer")
	}
	if err != nil {
		s.failRequest(operation{name: "producer", topic: m.GetTopic(), key: "producer", value: m.GetProducerName()}, m.GetRequestId(), err)
		return nil
	}
	p := &producer{s: s, topic: name, name: o.Name, request: m.GetRequestId(), owed: owed}
	ctx, cancel := context.WithCancel(s.ctx)
	prior := s.producers.prior(m.GetProducerId())
	p.open(m.GetProducerId(), cancel)
	p.memory = memory
	s.producers.put(p)
	return s.requestFor(ctx, func(ctx context.Context) {
		defer p.retire()
		defer p.settled()
		defer cancel()
		if prior != nil {
			<-prior // it ends soon: its context has ended
		}
		if before != nil {
			before.awaitAnswers(ctx)
		}
		p.make(ctx, name, o)
	})
}

// awaitAnswers waits until all that was sent to a producer which is gone has had its turn in
// the store: only then is it known what is owed.
func (p *producer) awaitAnswers(ctx context.Context) {
	if p.core == nil {
		return
	}
	answered := make(chan struct{})
	p.core.Close(func() { close(answered) })
	select {
	case <-answered:
	case <-ctx.Done():
	}
}

// producerOptions checks a request in itself.
func (s *session) producerOptions(m *pulsarpb.CommandProducer) (edge.TopicName, edge.ProducerOptions, error) {
	name, err := edge.ParseTopicName(m.GetTopic())
	if err == nil {
		err = s.srv.broker.AllowProduce(s.login.role, "Produce", name)
	}
	if initial := m.GetInitialSubscriptionName(); err == nil && initial != "" {
		if s.srv.broker.AllowSubscribe(s.login.role, name, initial) != nil {
			err = fmt.Errorf("%w: Client is not authorized to Produce", edge.ErrUnauthorized)
		} else {
			err = s.srv.broker.AllowConsume(s.login.role, name, initial)
		}
	}
	if err != nil {
		return name, edge.ProducerOptions{}, err
	}
	o := edge.ProducerOptions{
		ID: m.GetProducerId(), Name: m.GetProducerName(), UserProvided: m.GetUserProvidedProducerName(),
		Epoch:               int64(m.GetEpoch()),
		Access:              edge.AccessMode(m.GetProducerAccessMode()),
		InitialSubscription: m.GetInitialSubscriptionName(),
		Encrypted:           m.GetEncrypted(),
		PeerKey:             producerKey{s, m.GetProducerId()},
	}
	if m.TopicEpoch != nil && o.Access != edge.AccessShared { // the Go client sends it with shared ones too
		o.TopicEpoch, o.HasTopicEpoch = int64(m.GetTopicEpoch()), true
	}
	if len(o.Name) > maxName || len(o.InitialSubscription) > maxName {
		return name, o, fmt.Errorf("%w: a name is longer than %d bytes", edge.ErrNotAllowed, maxName)
	}
	if o.Metadata, err = properties(m.GetMetadata(), maxProducerMetadata); err != nil {
		return name, o, err
	}
	o.Schema, err = producerSchema(m.GetSchema(), name)
	return name, o, err
}

// make asks the core for the producer and answers the request.
func (p *producer) make(ctx context.Context, name edge.TopicName, o edge.ProducerOptions) {
	s := p.s
	b := s.srv.broker
	var core *broker.Producer
	err := s.contend(ctx, func() error {
		if err := b.StorageFailure(); err != nil {
			return err
		}
		topic, err := b.Open(ctx, name, b.AutoCreates(name))
		if err != nil {
			return err
		}
		core, err = topic.AddProducer(ctx, o, p, s)
		return err
	})
	if err != nil {
		if p.forget(creating) {
			s.failRequest(p.operation("producer"), p.request, err)
		} else {
			s.slots.give(1)
		}
		return
	}
	p.core = core
	s.debug("producer created", operation{topic: name.String(), key: "producer", value: core.Name()})
	epoch, exclusive := core.TopicEpoch()
	p.waits.Store(!core.Ready())
	if !s.out.settle(func() proto.Message {
		if exclusive {
			p.epoch = &epoch
		}
		return p.completeLocked()
	}) {
		core.Close(nil)
	}
}

// completeLocked makes the producer known to be ready, unless it was cancelled.
func (p *producer) completeLocked() proto.Message {
	if !p.move(creating, ready) {
		return nil
	}
	p.told = true
	p.made()
	if p.turn {
		p.turn = false
		p.waits.Store(false)
	}
	if p.reason != nil {
		p.endLocked()
	}
	return p.success(p.request, !p.waits.Load())
}

// success is the answer to PRODUCER. The outbox is locked.
func (p *producer) success(request uint64, ready bool) *pulsarpb.CommandProducerSuccess {
	m := &pulsarpb.CommandProducerSuccess{
		RequestId:      &request,
		ProducerName:   proto.String(p.core.Name()),
		LastSequenceId: proto.Int64(p.core.LastSequence()),
		SchemaVersion:  versionBytes(p.core.SchemaVersion()),
		ProducerReady:  &ready,
	}
	if p.epoch != nil && ready {
		m.TopicEpoch = proto.Uint64(uint64(*p.epoch))
	}
	return m
}

// versionBytes is a schema version on the wire: 8 bytes, or none but present.
func versionBytes(version int64) []byte {
	if version < 0 {
		return []byte{}
	}
	return binary.BigEndian.AppendUint64(nil, uint64(version))
}

// Ready tells the client that it is its turn.
func (p *producer) Ready(epoch int64) {
	o := p.s.out
	o.mu.Lock()
	p.turn, p.epoch = true, &epoch
	p.tellLocked(p.s.out, p)
	o.mu.Unlock()
	o.poke()
}

// Closed tells the client that the broker has closed the producer.
func (p *producer) Closed(reason error) {
	if errors.Is(reason, edge.ErrFenced) {
		p.s.tell(p.operation("producer"), reason)
	} else { // logged by the core, or when the client reconnects
		p.s.debug("producer closed by the broker", p.operation(""), "err", reason)
	}
	o := p.s.out
	o.mu.Lock()
	p.reason = reason
	if p.told {
		p.endLocked()
	}
	o.mu.Unlock()
	o.poke()
}

// endLocked marks the producer as gone by the broker's will. One that its client is
// closing needs no word of it.
func (p *producer) endLocked() {
	p.goneAt = time.Now()
	if p.move(ready, gone) {
		p.tellLocked(p.s.out, p)
	}
}

// pending reports whether there is something to tell. The outbox is locked.
func (p *producer) pending() bool { return p.turn || p.reason != nil }

// frames says what the client has to be told. The outbox is locked.
func (p *producer) frames() (dst []byte) {
	p.listed = false
	if p.turn {
		p.turn = false
		p.waits.Store(false)
		dst = append(dst, encode(p.success(p.request, true))...)
	}
	switch {
	case p.reason == nil:
	case p.waits.Load(): // its client knows of no producer yet
		code, text, _ := explain(p.reason)
		dst = append(dst, encode(&pulsarpb.CommandError{RequestId: &p.request, Error: &code, Message: &text})...)
	default:
		dst = append(dst, encode(&pulsarpb.CommandCloseProducer{ProducerId: &p.id, RequestId: proto.Uint64(noRequest)})...)
	}
	p.reason = nil
	return dst
}

// leave takes the producer out of the core as its connection ends.
func (p *producer) leave() {
	if p.forget(creating) {
		p.cancel()
		return
	}
	if p.forget(ready) || p.forget(closing) { // whose end may wait behind what a rate holds back
		p.core.Close(nil)
	}
}
