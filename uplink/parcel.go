package uplink

import (
	"context"
	"time"

	"github.com/apache/pulsar-client-go/pulsar"

	"wayside/wire/pulsarpb"
)

// parcel is a message to send. Its byte slices must not be modified after it is sent.
type parcel struct {
	SequenceID       int64
	Key, OrderingKey string
	Properties       map[string]string
	EventTime        time.Time
	// DeliverAt is the delivery time. A message that has one is not batched; see single.
	DeliverAt           time.Time
	Schema              cloudSchema
	ReplicationClusters []string

	payload    []byte      // for the client, which sends nil as a null value
	ciphertext *ciphertext // replaces payload; nil unless the message is encrypted or precompressed
}

// setPayload sets the payload, or a null value. If format is not nil, payload is already encrypted
// or compressed as format says, and the producer must have the matching encoding.
func (m *parcel) setPayload(payload []byte, null bool, format *pulsarpb.MessageMetadata) {
	m.payload, m.ciphertext = payload, nil
	if format != nil {
		m.ciphertext = &ciphertext{format, payload}
		m.payload = m.ciphertext.placeholder()
	}
	switch {
	case null:
		m.payload = nil
	case m.payload == nil:
		m.payload = []byte{}
	}
}

// payloadSize returns the bytes of the payload that is sent.
func (m *parcel) payloadSize() int {
	if m.ciphertext != nil {
		return len(m.ciphertext.payload)
	}
	return len(m.payload)
}

// pendingSend is a message that the official client holds.
type pendingSend struct {
	pulsar.ProducerMessage
	sequence int64 // SequenceID points to it
	session  *session
	index    uint64
	size     int
	price    int64
}

// send hands m to the client. It may wait for the client's memory until ctx ends. index identifies
// m in the result. size is its bytes, and frames is 0 if it joins an open batch and 1 otherwise.
func (s *session) send(ctx context.Context, index uint64, size, frames int, m *parcel) {
	p := &pendingSend{sequence: m.SequenceID, session: s, index: index, size: size, price: priceOf(size, frames)}
	p.ProducerMessage = pulsar.ProducerMessage{
		Payload: m.payload, Key: m.Key, OrderingKey: m.OrderingKey, Properties: m.Properties, SequenceID: &p.sequence,
		EventTime: m.EventTime, DeliverAt: m.DeliverAt, Schema: m.Schema, ReplicationClusters: m.ReplicationClusters,
	}
	s.hand(p.price)
	s.bytes.Add(int64(size))
	if m.ciphertext != nil {
		s.crypto.push(m.ciphertext)
	}
	s.p.SendAsync(ctx, &p.ProducerMessage, p.answered)
}

func (p *pendingSend) answered(id pulsar.MessageID, _ *pulsar.ProducerMessage, err error) {
	s := p.session
	if err != nil {
		s.bytes.Add(-int64(p.size))
		s.settle(p.price)
		s.broken.Store(true)
		s.post(sendResult{Producer: s, Index: p.index, Err: err})
		return
	}
	r := &s.receipt
	r.bytes, r.price = r.bytes+int64(p.size), r.price+p.price
	if others := id.BatchSize() - 1; id.BatchIdx() < others && id.BatchIdx() >= 0 {
		if r.before == nil {
			r.before = make([]uint64, 0, others)
		}
		r.before = append(r.before, p.index)
		return
	}
	e := sendResult{Producer: s, Index: p.index, Before: r.before, ID: cloudID{id.LedgerID(), id.EntryID()}}
	s.bytes.Add(-r.bytes)
	s.settle(r.price)
	*r = receipt{}
	s.post(e)
}

// receipt is that of a batch, while the client tells it message by message. It is posted once, with the last.
type receipt struct {
	before       []uint64 // indexes
	bytes, price int64
}
