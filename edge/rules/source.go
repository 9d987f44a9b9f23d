package rules

import (
	"context"
	"fmt"
	"iter"
	"sync"

	"wayside/edge"
	"wayside/edge/inproc"
	"wayside/edge/internal/async"
	"wayside/edge/memory"
	"wayside/edge/rules/engine"
	"wayside/wire"
	"wayside/wire/pulsarpb"
)

const (
	// inboxBytes bounds the deliveries that wait for a worker, and inboxMessages the permits of its
	// consumer. One entry may exceed either.
	inboxBytes    = 128 << 10
	inboxMessages = 2048
)

// inbox is the edge.Receiver of one consumer. It queues deliveries for the worker's goroutine.
type inbox struct {
	inproc.Discard
	wake chan struct{} // capacity one

	mu     sync.Mutex
	queue  []edge.Delivery
	bytes  int
	closed error
}

func (in *inbox) WritableBytes() int {
	in.mu.Lock()
	defer in.mu.Unlock()
	return inboxBytes - in.bytes
}

func (in *inbox) Deliver(d edge.Delivery) {
	in.mu.Lock()
	defer in.mu.Unlock()
	in.queue, in.bytes = append(in.queue, d), in.bytes+len(d.Entry.Data)
}

func (in *inbox) Flush() { async.Signal(in.wake) }

func (in *inbox) Closed(reason error) {
	in.mu.Lock()
	defer in.mu.Unlock()
	in.closed = reason
	async.Signal(in.wake)
}

// take empties the queue. The caller must release the deliveries. err is set if the broker has
// closed the consumer.
func (in *inbox) take() (queue []edge.Delivery, err error) {
	in.mu.Lock()
	defer in.mu.Unlock()
	queue, in.queue, in.bytes = in.queue, nil, 0
	return queue, in.closed
}

func release(queue []edge.Delivery) {
	for i := range queue {
		queue[i].Lease.Release()
	}
}

// input is a message of the source.
type input struct {
	engine.Message
	flags flags
}

// flags are the parts of a message that expressions do not see, but that a copy must keep.
type flags struct {
	Null        bool   // the payload is null, not empty
	BinaryKey   bool   // the key is base64
	OrderingKey string // "" for none
}

// messages yields the messages of an entry from index first on, without Topic and Arrival. Their
// payloads are valid until the iteration ends. An entry that cannot be decoded is one unreadable
// message with the entry's last index. The error, if any, is that of ctx.
func (m *Manager) messages(ctx context.Context, e *edge.Entry, first uint64) iter.Seq2[input, error] {
	return func(yield func(input, error) bool) {
		var parsed wire.Message
		if err := parsed.ParseStored(e.Data); err != nil {
			yield(unreadable(e, &wire.Message{Payload: e.Data}, "malformed metadata"), nil)
			return
		}
		switch {
		case parsed.EncryptionKeys > 0:
			yield(unreadable(e, &parsed, "encrypted"), nil)
			return
		case parsed.IsChunk():
			yield(unreadable(e, &parsed, "chunked"), nil)
			return
		}
		limit := m.broker.Options().MaxUncompressedSize
		if size := int64(parsed.UncompressedSize); parsed.Compression != pulsarpb.CompressionType_NONE && size <= int64(limit) {
			lease, err := m.broker.Memory().Acquire(ctx, memory.PoolPublish, size)
			if err != nil {
				yield(input{}, err)
				return
			}
			defer lease.Release()
		}
		it, err := m.batches.Iterate(&parsed, max(limit, len(parsed.Payload)))
		if err != nil {
			yield(unreadable(e, &parsed, fmt.Sprintf("not decodable: %v", err)), nil)
			return
		}
		for it.Next() {
			index := e.Index + uint64(it.Message.Index)
			if index >= first && !it.Message.CompactedOut && !yield(newInput(&it.Message, index), nil) {
				return
			}
		}
	}
}

func newInput(s *wire.SingleMessage, index uint64) input {
	in := input{
		engine.Message{Key: string(s.Key), Payload: s.Payload, EventTime: s.EventTime, Index: index},
		flags{Null: s.NullValue, BinaryKey: s.KeyB64, OrderingKey: string(s.OrderingKey)},
	}
	if len(s.Properties) > 0 {
		in.Properties = make(map[string]string, len(s.Properties))
		for _, p := range s.Properties {
			in.Properties[string(p.Key)] = string(p.Value)
		}
	}
	return in
}

// unreadable returns an entry as one message with the payload as it is stored.
func unreadable(e *edge.Entry, parsed *wire.Message, reason string) input {
	s, err := parsed.AsSingle()
	if err != nil { // too many properties
		s = wire.SingleMessage{Payload: parsed.Payload}
	}
	in := newInput(&s, e.LastIndex())
	in.Unreadable = reason
	return in
}
