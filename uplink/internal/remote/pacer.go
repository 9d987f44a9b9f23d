package remote

import (
	"context"
	"errors"
	"maps"
	"math/rand/v2"
	"sync"
	"time"
)

// Pacer spreads the requests of a reconnect over time, so that a fleet does not overload a cloud that
// has just returned. It is safe for concurrent use.
type Pacer struct {
	// Gate limits the producers that are being opened.
	Gate Gate

	cfg     *Config
	breaker *CircuitBreaker

	mu       sync.Mutex
	ceiling  time.Duration // bounds the pause after the next overload; 0 while the cloud keeps up
	raisedAt time.Time
	until    time.Time                 // the end of the pause
	counts   map[string]partitionCount // by partitioned topic
	lostAt   time.Time                 // when a producer last lost its connection
}

// partitionCount is an answer of the cloud. A topic cannot be deleted without closing its producers, so
// the count cannot have fallen while a producer that was opened with it is connected.
type partitionCount struct {
	n        int
	askedAt  time.Time
	producer context.Context // see Producer.ConnContext
}

// RememberPartitions records that the cloud reported n partitions for topic in an attempt that began
// at since, and then opened pr on one of them.
func (p *Pacer) RememberPartitions(topic string, n int, since time.Time, pr *Producer) {
	p.mu.Lock()
	defer p.mu.Unlock()
	maps.DeleteFunc(p.counts, func(_ string, c partitionCount) bool { return !p.validLocked(c, since) })
	p.counts[topic] = partitionCount{n, since, pr.ctx}
}

// HasPartitions reports whether a recent answer shows that topic still has n partitions.
func (p *Pacer) HasPartitions(topic string, n int, now time.Time) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	c, ok := p.counts[topic]
	return ok && c.n == n && p.validLocked(c, now)
}

// validLocked also limits the age of a count, so that added partitions are noticed.
func (p *Pacer) validLocked(c partitionCount, now time.Time) bool {
	return c.producer.Err() == nil && c.askedAt.After(p.lostAt) && now.Sub(c.askedAt) < p.cfg.OperationTimeout
}

// onLoss invalidates all partition counts, because the producers of a connection notice its end one by one.
func (p *Pacer) onLoss() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.lostAt = time.Now()
}

// OnOpened reports a successful attempt that began at since, and returns whether the cloud answered
// promptly. If so, the pause ends and the ceiling is halved.
func (p *Pacer) OnOpened(since, now time.Time) (prompt bool) {
	if now.Sub(since) > p.cfg.OperationTimeout/2 {
		return false
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	p.until = time.Time{}
	if p.ceiling /= 2; p.ceiling < p.cfg.BackoffMax {
		p.ceiling = 0
	}
	return true
}

// OnOpenFailed reports a failed attempt that began at since, and returns whether the cloud is overloaded:
// it says so, or it accepts connections and does not answer in time. The caller should then wait until
// PausedUntil. The first overload causes no pause, because a lost link also begins with a timeout.
func (p *Pacer) OnOpenFailed(err error, since, now time.Time) (overloaded bool) {
	_, unreachable := errors.AsType[*connectError](err)
	unanswered := IsTimeout(err) && !unreachable && p.breaker.NoReceiptSince(since)
	overloaded = isThrottled(err) || unanswered
	p.mu.Lock()
	defer p.mu.Unlock()
	switch {
	case overloaded && !since.Before(p.raisedAt): // concurrent attempts count once
		p.raisedAt, p.until = now, now.Add(p.ceiling-rand.N(p.ceiling/2+1))
		p.ceiling = max(p.cfg.BackoffMax, min(2*p.ceiling, p.cfg.OverloadBackoffMax))
	case !overloaded && unreachable: // the end of an outage must be noticed soon
		p.ceiling, p.until = 0, time.Time{}
	}
	return overloaded
}

// PausedUntil returns when the topics that have met an overload may try again. Other topics do not
// wait, because the cause may be one cloud topic or one broker of several.
func (p *Pacer) PausedUntil() time.Time {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.until
}
