package main

import (
	"encoding/binary"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"
)

const (
	fanoutIdleTimeout = 5 * time.Second // time without a delivery after which a run ends
	stalledPrefetch   = 10              // small, so that the stalled consumer's queue fills quickly
	stampSize         = 8               // bytes of the send time at the start of a payload
)

// A consumerGroup holds the consumers of a fan-out run.
type consumerGroup struct {
	consumers       []consumer
	latencies       [][]time.Duration
	delivered, last atomic.Int64 // the number of deliveries, and the time of the latest in Unix nanoseconds
	release         chan struct{}
}

// runFanout publishes to many consumers at a fixed rate. If s.stopped is set, the first consumer
// blocks on its first message, and the run does not wait for it.
func (s scenario) runFanout(p *peer, o options) (result, error) {
	t := newTopic([]string{"s"}, s.shared)
	t.clean = s.clean
	t.qos0 = s.kind == latency
	rate := o.rate * sharedRate
	copies := 1
	if !s.shared {
		t.subscriptions = make([]string, o.consumers)
		for i := range t.subscriptions {
			t.subscriptions[i] = fmt.Sprintf("s%03d", i)
		}

		rate = o.rate
		copies = o.consumers
		if s.stopped {
			copies--
		}
	}

	if err := p.driver.prepare(t); err != nil {
		return result{}, fmt.Errorf("prepare topic: %w", err)
	}

	g := &consumerGroup{
		release:   make(chan struct{}),
		consumers: make([]consumer, o.consumers),
		latencies: make([][]time.Duration, o.consumers),
	}
	err := g.connect(s, p, t)
	var r result
	if err == nil {
		r, err = g.measure(s, p, t, o, rate, copies)
	}

	if err = errors.Join(err, g.close()); err != nil {
		return result{}, err
	}

	latencies := slices.Concat(g.latencies...)
	slices.Sort(latencies)
	r.median = latencies[len(latencies)/2]
	r.p99 = latencies[len(latencies)*99/100]

	return r, p.driver.drop(t)
}

func (g *consumerGroup) connect(s scenario, p *peer, t topic) error {
	return connectAll(len(g.consumers), func(i int) error {
		got := func(payload []byte) { g.record(i, payload) }
		prefetch := window
		if s.stopped && i == 0 {
			got = func([]byte) { <-g.release }
			prefetch = stalledPrefetch
		}

		one, err := p.driver.consume(t, t.subscriptions[i%len(t.subscriptions)], prefetch, got)
		if err == nil {
			g.consumers[i] = one
		}

		return err
	})
}

// record notes the latency of a delivery. Warm-up messages have no timestamp and are ignored.
func (g *consumerGroup) record(i int, payload []byte) {
	now := time.Now().UnixNano()
	if sent := stamp(payload); sent > 0 {
		g.latencies[i] = append(g.latencies[i], time.Duration(now-sent))
		g.last.Store(now)
		g.delivered.Add(1)
	}
}

func stamp(payload []byte) int64 {
	if len(payload) < stampSize {
		return 0
	}

	return int64(binary.LittleEndian.Uint64(payload))
}

// measure publishes and waits for the deliveries. On a shared subscription, the messages prefetched
// by the stalled consumer are never delivered.
func (g *consumerGroup) measure(s scenario, p *peer, t topic, o options, rate float64, copies int) (result, error) {
	publishers, err := scenario{}.open(p, t, max(o.size, stampSize))
	defer closeAll(publishers)

	if err != nil {
		return result{}, err
	}

	count := max(int(rate*o.duration.Seconds()), 1)
	before := p.cpu()
	begin := time.Now()
	if err := g.publish(publishers[0], o, count, rate); err != nil {
		return result{}, err
	}

	want := int64(count * copies)
	g.last.CompareAndSwap(0, time.Now().UnixNano())
	quiet := fanoutIdleTimeout
	if s.stopped && s.shared {
		quiet = time.Second
	}

	for tick := time.NewTicker(5 * time.Millisecond); g.delivered.Load() < want; <-tick.C {
		if time.Since(time.Unix(0, g.last.Load())) > quiet {
			tick.Stop()
			break
		}
	}

	took := time.Unix(0, g.last.Load()).Sub(begin)
	used := p.cpu() - before
	n := g.delivered.Load()
	mayFallShort := s.stopped && s.shared // the stalled consumer holds some of the messages

	switch {
	case n == 0 || (n < want && !mayFallShort):
		return result{}, fmt.Errorf("got %d deliveries, want %d", n, want)
	case want-n > window:
		return result{}, fmt.Errorf("the stalled consumer holds %d of %d messages", want-n, want)
	}

	return newResult(int(n), took, used, nil), nil
}

// publish sends count timestamped messages at the given rate and waits for their receipts.
func (g *consumerGroup) publish(to publisher, o options, count int, rate float64) error {
	data := payloads(max(o.size, stampSize))
	var sendErr atomic.Pointer[error]
	begin := time.Now()
	for k := range count {
		time.Sleep(time.Until(begin.Add(time.Duration(float64(k) / rate * float64(time.Second)))))
		payload := slices.Clone(data[k%len(data)])
		binary.LittleEndian.PutUint64(payload, uint64(time.Now().UnixNano()))
		to.send(payload, func(err error) {
			if err != nil {
				sendErr.Store(&err)
			}
		})
	}

	err := to.flush()
	if r := sendErr.Load(); r != nil {
		err = errors.Join(err, *r)
	}

	return err
}

// close closes all consumers. After it returns, latencies is safe to read.
func (g *consumerGroup) close() error {
	close(g.release)
	failures := make([]error, len(g.consumers))
	var wg sync.WaitGroup
	for i, c := range g.consumers {
		if c != nil {
			wg.Go(func() { failures[i] = c.close() })
		}
	}

	wg.Wait()

	return errors.Join(failures...)
}
