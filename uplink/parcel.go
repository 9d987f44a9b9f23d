package uplink

import (
	"context"

	"github.com/apache/pulsar-client-go/pulsar"
)

// parcel is a message in the hands of the official client, with what its outcome is told by.
type parcel struct {
	pulsar.ProducerMessage
	sequence   int64       // what SequenceID points to
	ciphertext *ciphertext // replaces Payload; nil unless the message is encrypted or precompressed

	session *session
	index   uint64
	size    int
	price   int64
}

// send hands a parcel over, which is not the caller's any more. It may wait for the client's memory, at most
// until ctx ends. The outcome is posted from the client's goroutines, or from here. frames are those that it adds.
func (s *session) send(ctx context.Context, index uint64, size, frames int, p *parcel) {
	p.session, p.index, p.size, p.price = s, index, size, priceOf(size, frames)
	s.hand(p.price)
	s.bytes.Add(int64(size))
	if p.ciphertext != nil {
		s.crypto.push(p.ciphertext)
		p.ciphertext = nil
	}
	s.p.SendAsync(ctx, &p.ProducerMessage, p.answered)
}

func (p *parcel) answered(id pulsar.MessageID, _ *pulsar.ProducerMessage, err error) {
	s := p.session
	if err != nil {
		s.bytes.Add(-int64(p.size))
		s.settle(p.price)
		s.broken.Store(true)
		s.post(event{session: s, what: sessionAnswer, index: p.index, err: err})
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
	e := event{session: s, what: sessionAnswer, index: p.index, before: r.before, at: placeOf(id)}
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
