package main

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"time"
)

// retainedTopic returns a new topic with one subscription, which retains all messages.
func retainedTopic() topic { return newTopic([]string{"keep"}, false) }

// runPublish publishes to a new topic for o.duration and then deletes the topic.
func (s scenario) runPublish(p *peer, o options) (result, error) {
	t := retainedTopic()
	t.unread = true
	if err := p.driver.prepare(t); err != nil {
		return result{}, fmt.Errorf("prepare topic: %w", err)
	}

	publishers, err := s.open(p, t, o.size)
	var r result
	if err == nil {
		r, err = s.publishWith(p, publishers, o)
	}

	closeAll(publishers) // before the drop, or they would reconnect and recreate the topic
	if err != nil {
		return result{}, err
	}

	return r, p.driver.drop(t)
}

func (s scenario) publishWith(p *peer, publishers []publisher, o options) (_ result, err error) {
	before := p.cpu()
	begin := time.Now()
	var latencies []time.Duration
	if s.publishers > 0 {
		latencies, err = publishSync(publishers, o.size, o.duration)
	} else {
		latencies, err = publishAsync(publishers[0], o.size, o.duration)
	}

	took := time.Since(begin)
	used := p.cpu() - before
	if err != nil {
		return result{}, err
	}

	if len(latencies) == 0 {
		return result{}, errors.New("no message got a receipt")
	}

	return newResult(len(latencies), took, used, latencies), nil
}

// open creates the publishers and sends one message with each, so that connecting is not timed.
func (s scenario) open(p *peer, t topic, size int) ([]publisher, error) {
	publishers := make([]publisher, max(s.publishers, 1))

	return publishers, connectAll(len(publishers), func(i int) error {
		pub, err := p.driver.open(t, s.batch)
		if err != nil {
			return err
		}

		publishers[i] = pub

		return pub.publish(make([]byte, size))
	})
}

// connectAll calls connect n times with limited concurrency, so that the listen queue does not
// overflow.
func connectAll(n int, connect func(i int) error) error {
	failures := make([]error, n)
	sem := make(chan struct{}, 16)
	var wg sync.WaitGroup
	for i := range n {
		sem <- struct{}{}
		wg.Go(func() {
			defer func() { <-sem }()

			failures[i] = connect(i)
		})
	}

	wg.Wait()

	return errors.Join(failures...)
}

func closeAll(publishers []publisher) {
	var wg sync.WaitGroup
	for _, p := range publishers {
		if p != nil {
			wg.Go(p.close)
		}
	}

	wg.Wait()
}

// payloads returns random texts of the given size.
func payloads(size int) [][]byte {
	const letters = "abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789+/"
	r := rand.New(rand.NewPCG(1, uint64(size)))
	all := make([][]byte, 1024)
	for i := range all {
		all[i] = make([]byte, size)
		for j := range all[i] {
			all[i][j] = letters[r.IntN(len(letters))]
		}
	}

	return all
}

func publishSync(publishers []publisher, size int, duration time.Duration) ([]time.Duration, error) {
	data := payloads(size)
	latencies := make([][]time.Duration, len(publishers))
	failures := make([]error, len(publishers))
	end := time.Now().Add(duration)
	var wg sync.WaitGroup
	for i, p := range publishers {
		wg.Go(func() {
			for k := i; time.Now().Before(end); k++ {
				begin := time.Now()
				if failures[i] = p.publish(data[k%len(data)]); failures[i] != nil {
					return
				}

				latencies[i] = append(latencies[i], time.Since(begin))
			}
		})
	}

	wg.Wait()

	return slices.Concat(latencies...), errors.Join(failures...)
}

func publishAsync(p publisher, size int, duration time.Duration) ([]time.Duration, error) {
	data := payloads(size)
	var mu sync.Mutex
	var latencies []time.Duration
	var failure error
	end := time.Now().Add(duration)
	for k := 0; time.Now().Before(end); k++ {
		begin := time.Now()
		p.send(data[k%len(data)], func(err error) {
			took := time.Since(begin)
			mu.Lock()
			defer mu.Unlock()

			if err != nil {
				failure = err
				return
			}

			latencies = append(latencies, took)
		})
	}

	err := p.flush()
	mu.Lock()
	defer mu.Unlock()

	return latencies, errors.Join(err, failure)
}
