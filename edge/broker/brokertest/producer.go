package brokertest

import (
	"context"
	"fmt"
	"strings"
	"sync"
	"time"

	"wayside/edge"
	"wayside/edge/topic"
)

// Peer is a fake edge.Peer.
type Peer struct{ Dead bool }

func (p *Peer) Alive(context.Context) bool { return !p.Dead }

func (p *Peer) Address() string { return "127.0.0.1:1" }

func (p *Peer) Principal() string { return edge.SystemPrincipal }

func (p *Peer) Version() string { return "test" }

// ProducerEvents records the callbacks of a producer.
type ProducerEvents struct {
	mu     sync.Mutex
	ready  []int64
	closed error
}

func (e *ProducerEvents) Ready(epoch int64) {
	e.mu.Lock()
	e.ready = append(e.ready, epoch)
	e.mu.Unlock()
}

func (e *ProducerEvents) Closed(err error) { e.mu.Lock(); e.closed = err; e.mu.Unlock() }

// CloseErr returns the argument of Closed, or nil before that call.

func (e *ProducerEvents) CloseErr() error {
	e.mu.Lock()
	defer e.mu.Unlock()

	return e.closed
}

// ReadyEpochs returns the arguments of all Ready calls.

func (e *ProducerEvents) ReadyEpochs() []int64 {
	e.mu.Lock()
	defer e.mu.Unlock()

	return e.ready
}

// Producer adds a producer to a topic.
func (k *Kit) Producer(t *topic.Topic, o edge.ProducerOptions) (*topic.Producer, *ProducerEvents) {
	k.Helper()
	e := &ProducerEvents{}
	p, err := t.AddProducer(k.Context(), o, e, &Peer{})
	for k.Reopened(&t, err) {
		p, err = t.AddProducer(k.Context(), o, e, &Peer{})
	}

	if err != nil {
		k.Fatal(err)
	}

	return p, e
}

// Message returns a single message that is published now.
func Message(body string) edge.Message {
	return edge.Message{Data: []byte(body), Meta: edge.EntryMetadata{Messages: 1, PublishTime: time.Now().UnixMilli()}}
}

// PublishResult holds the arguments of a publish callback.
type PublishResult struct {
	edge.Receipt
	Err error
}

// Send publishes m and returns a channel for the result.
func Send(p *topic.Producer, m edge.Message) <-chan PublishResult {
	ch := make(chan PublishResult, 1)
	p.Publish(m, func(r edge.Receipt, err error) { ch <- PublishResult{r, err} })
	return ch
}

// Publish publishes messages one at a time and returns their positions.
func (k *Kit) Publish(p *topic.Producer, bodies ...string) []edge.Position {
	k.Helper()
	var at []edge.Position
	for i, b := range bodies {
		m := Message(b)
		m.Meta.Producer = p.Name()
		m.Meta.SequenceID = int64(i)
		m.Meta.HighestSequenceID = int64(i)
		res := Recv(k.T, Send(p, m))
		if res.Err != nil {
			k.Fatal(res.Err)
		}

		at = append(at, res.Position)
	}

	return at
}

// Numbers returns n consecutive numbers as message bodies.
func Numbers(from, n int) []string {
	s := make([]string, n)
	for i := range s {
		s[i] = fmt.Sprint(from + i)
	}

	return s
}

// PublishAll publishes messages in a pipeline, waits for the receipts and returns the positions.
func (k *Kit) PublishAll(p *topic.Producer, all ...edge.Message) []edge.Position {
	k.Helper()
	answers := make(chan PublishResult, len(all))
	for _, m := range all {
		p.Publish(m, func(r edge.Receipt, err error) { answers <- PublishResult{r, err} })
	}

	var at []edge.Position
	for range all {
		a := Recv(k.T, answers)
		if a.Err != nil {
			k.Fatal(a.Err)
		}

		at = append(at, a.Position)
	}

	return at
}

// Messages returns n messages whose bodies count from 0. change adjusts each one and may be nil.
func Messages(n int, change func(i int, m *edge.Message)) []edge.Message {
	all := make([]edge.Message, n)
	for i := range all {
		all[i] = Message(fmt.Sprint(i))
		if change != nil {
			change(i, &all[i])
		}
	}

	return all
}

// HundredBytes is an argument for Messages that sets a body of 100 bytes.
func HundredBytes(_ int, m *edge.Message) { m.Data = []byte(strings.Repeat("x", 100)) }
