package pulsar

import (
	"math/rand/v2"
	"sync"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	"wayside/edge/broker"
	"wayside/edge/memory"
	"wayside/wire/pulsarpb"
	"wayside/wire/wiretest"
)

// Several clients send random commands on two topics and disconnect abruptly while one topic is
// unloaded repeatedly. There must be no panic, and no client or memory may remain afterwards.
func TestRandomConcurrentClients(t *testing.T) {
	f := serve(t, livenessTimeout(5*time.Millisecond), func(o *Options, b *broker.Options) {
		o.Replies = 20
		o.Requests = 4
		o.DeliveryBytes = 4 << 10
		o.StallTimeout = 5 * time.Millisecond
		b.Memory = memory.NewLimiter(4 << 20)
	})
	const clients, rounds = 6, 6
	var wg sync.WaitGroup
	for seed := range uint64(clients) {
		wg.Go(func() {
			random := rand.New(rand.NewPCG(seed, 1))
			for range rounds {
				if err := f.runRandomClient(random); err != nil {
					t.Errorf("client %d: %v", seed, err)
				}
			}
		})
	}

	stop := make(chan struct{})
	var unloads sync.WaitGroup
	unloads.Go(func() {
		for {
			select {
			case <-stop:
				return
			case <-time.After(3 * time.Millisecond):
				f.broker.Unload(t.Context(), topicName(t, "hammer0"))
			}
		}
	})
	wg.Wait()
	close(stop)
	unloads.Wait()
	eventually(t, "all clients are gone", func() bool {
		st := f.broker.Stats()
		return f.server.Sessions() == 0 && st.Producers == 0 && st.Consumers == 0
	})
	eventually(t, "all memory is free", func() bool {
		used, _ := f.broker.Memory().Usage(memory.PoolPublish)
		return used == 0 && f.readMemory() == 0
	})
	if lines := f.log.matching("panic"); len(lines) > 0 {
		t.Error(lines[0])
	}

	if lines := f.log.matching("unknown producer"); len(lines) > 0 { // a valid producer ID was rejected
		t.Error(lines[0])
	}
}

// randomClient is a connection that sends random commands and reads the responses.
type randomClient struct {
	*wiretest.Peer
	random *rand.Rand
	alive  bool // answers PINGs

	mu       sync.Mutex
	changed  *sync.Cond
	answered map[uint64]bool // by request ID: whether a PRODUCER succeeded
	closed   bool
}

func (f *fixture) runRandomClient(random *rand.Rand) error {
	p, err := wiretest.Dial(f.addr, testTimeout)
	if err != nil {
		return err
	}

	if _, err := p.Connect(); err != nil {
		return err
	}

	v := &randomClient{Peer: p, random: random, alive: random.IntN(4) > 0, answered: map[uint64]bool{}}
	v.changed = sync.NewCond(&v.mu)
	var reading sync.WaitGroup
	reading.Go(v.read)

	for range 40 {
		if v.act(f.t) != nil {
			break
		}
	}

	if random.IntN(2) == 0 {
		err = v.Close()
	} else {
		err = v.Reset()
	}

	reading.Wait()

	return err
}

func (c *randomClient) read() {
	for {
		m, err := c.Next()
		c.mu.Lock()
		switch {
		case err != nil:
			c.closed = true
		case m.GetProducerSuccess() != nil:
			c.answered[m.GetProducerSuccess().GetRequestId()] = true
		case m.GetError() != nil:
			c.answered[m.GetError().GetRequestId()] = false
		}

		c.changed.Broadcast()
		c.mu.Unlock()
		if err != nil {
			return
		}

		if m.GetType() == pulsarpb.BaseCommand_PING && c.alive {
			c.Send(&pulsarpb.CommandPong{})
		}
	}
}

// success waits for the response to a PRODUCER.
func (c *randomClient) success(request uint64) bool {
	c.mu.Lock()
	defer c.mu.Unlock()

	for {
		if ok, answered := c.answered[request]; answered || c.closed {
			return ok
		}

		c.changed.Wait()
	}
}

// act sends one random command for an ID from 0 to 3. SENDs use separate IDs, which the client
// never closes.
func (c *randomClient) act(t *testing.T) error {
	one := uint64(c.random.IntN(4))
	request := c.random.Uint64()
	topic := "hammer" + string(rune('0'+c.random.IntN(2)))
	kinds := []pulsarpb.CommandSubscribe_SubType{exclusive, shared, failover, keyShared}
	kind := kinds[c.random.IntN(len(kinds))]
	ledger := int64(1 + c.random.IntN(2))
	entry := int64(c.random.IntN(30))

	switch c.random.IntN(12) {
	case 0:
		m := producerCmd(topic, one, request)
		mode := pulsarpb.ProducerAccessMode(c.random.IntN(4))
		m.ProducerAccessMode = &mode
		m.ProducerName = proto.String("p" + topic)

		return c.Send(m)
	case 1:
		return c.Send(closeProducerCmd(one, request))
	case 2, 3:
		return c.Send(subscribeCmd(topic, kind.String(), kind, one, request))
	case 4:
		return c.Send(closeConsumerCmd(one, request))
	case 5:
		return c.Send(seekTo(one, request, ledger, entry))
	case 6:
		return c.Send(&pulsarpb.CommandUnsubscribe{
			ConsumerId: &one,
			RequestId:  &request,
			Force:      proto.Bool(c.random.IntN(2) == 0),
		})
	case 7:
		return c.Send(&pulsarpb.CommandRedeliverUnacknowledgedMessages{ConsumerId: &one})
	case 8:
		return c.Send(ackCmd(one, request, id(ledger, entry)))
	case 9:
		return c.burst(t, topic, 100+c.random.Uint64N(1<<40), request)
	}

	return c.Send(flowCmd(one, 1+uint32(c.random.IntN(20))))
}

// burst creates a producer and sends ten messages.
func (c *randomClient) burst(t *testing.T, topic string, producer, request uint64) error {
	if err := c.Send(producerCmd(topic, producer, request)); err != nil || !c.success(request) {
		return err // refused if there is an exclusive producer
	}

	for i := range uint64(10) {
		send := &pulsarpb.CommandSend{ProducerId: &producer, SequenceId: &i}
		if err := c.SendEntry(send, entryOf(t, i, 0, make([]byte, 500))); err != nil {
			return err
		}
	}

	return nil
}
