package topic

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"wayside/edge"
)

// Consumption ranks the evidence that a topic's backlog is being consumed. A full store leaves more
// room to a topic of a higher rank.
type Consumption int

// The ranks. A topic has the lowest rank of its durable subscriptions.
const (
	Unconsumed Consumption = iota // the subscription has no consumer, or is the uplink's and does not advance
	Connected                     // a consumer is connected, but has not acknowledged anything lately
	Draining                      // the subscription is up to date, or has acknowledged something lately
)

// Demand describes a topic that is about to add to its backlog. Sizes are in bytes.
type Demand struct {
	Backlog     int64
	Message     int64 // the next message, or 0 if it is unknown
	Consumption Consumption
	Drains      bool // edge.ProducerOptions.Drains is set
}

const (
	// drainTimeout is how long a subscription counts as Draining after an acknowledgement. Some
	// clients acknowledge only every 5 seconds.
	drainTimeout = 15 * time.Second
	// refusalMemory is how long new producers are judged by the size of a message that was refused.
	// They would otherwise be admitted only to send it again.
	refusalMemory = time.Second
)

// consumption ranks the subscription. An acknowledgement before since is no evidence.
func (s *Subscription) consumption(end edge.Position, since time.Time) Consumption {
	system := s.topic.systemSubscription(s.name)
	s.mu.Lock()
	ackedAt, consumers := s.ackedAt, len(s.consumers)
	s.mu.Unlock()
	upToDate := !ackedAt.IsZero() && !s.markDelete.Load().Less(end)
	ackedLately := ackedAt.After(since) && time.Since(ackedAt) < drainTimeout
	routing := system.Owner != "" && !system.TrackGaps && consumers > 0 // it acknowledges only at its checkpoints
	switch index := s.topic.index.Load(); {
	case upToDate || ackedLately || routing:
		return Draining
	case s.isForUplink(): // it is connected during an outage too
		return Unconsumed
	case consumers > 0 || index.isWatched() || index.isTailing():
		return Connected
	}
	return Unconsumed
}

// keepsBacklog reports whether the topic has a subscription that collects.
func (re *Retention) keepsBacklog() bool {
	return slices.ContainsFunc(re.topic.subs.all(), (*Subscription).collects)
}

// checkStoreQuota returns an error if the store is too full for a message of size bytes on this topic.
// drains is edge.ProducerOptions.Drains. It does not block.
func (re *Retention) checkStoreQuota(size int64, drains edge.TopicName) error {
	t := re.topic
	if !re.keepsBacklog() {
		return nil
	}
	return t.env.Host.CheckStoreQuota(size, func(fullSince time.Time) Demand {
		subs := t.subs.all()
		if drains == t.name { // rules that write to their own topic must not wait for their own backlog
			subs = slices.DeleteFunc(slices.Clone(subs), (*Subscription).isForWorker)
		}
		d, end := Demand{Backlog: re.bytesHeldBy(subs), Message: size, Consumption: Draining}, t.log.Ledgers().End()
		for _, s := range subs {
			if s.collects() {
				d.Consumption = min(d.Consumption, s.consumption(end, fullSince))
			}
		}
		if d.Consumption != Draining {
			d.Backlog += re.unstored.Load()
		}
		if t.env.Auth.IsInternalTopic(t.name) { // a dead letter only moves here from a route's backlog
			return Demand{Message: size, Consumption: Draining}
		}
		if drains != (edge.TopicName{}) {
			d.Consumption = max(d.Consumption, Connected)
			d.Drains = true
		}
		return d
	})
}

// admitLocked checks a message of p against the topic's and the store's quota. If it is refused, the
// caller must disconnect the producers.
func (re *Retention) admitLocked(p *Producer, size int64) error {
	if err := re.checkOvershoot(); err != nil && !re.exempts(p.opts.Drains) {
		return err
	}
	if re.topic.env.Host.StoreHasRoom(size) {
		return nil
	}
	err := re.checkStoreQuota(size, p.opts.Drains)
	if err != nil {
		re.refusedSize, re.refusedAt = size, time.Now()
	}
	return err
}

// addUnstored changes the size of the messages that are on their way into the backlog.
func (re *Retention) addUnstored(bytes int64) {
	re.unstored.Add(bytes)
	re.topic.env.unstored.Add(bytes)
}

// UnstoredBytes returns the size of the published messages that will add to a backlog once they are
// stored.
func (env *Env) UnstoredBytes() int64 { return env.unstored.Load() }

// checkNewProducer returns an error if the store's quota or a backlog quota rejects new producers.
func (re *Retention) checkNewProducer(o *edge.ProducerOptions) error {
	t, size := re.topic, int64(0)
	t.mu.Lock()
	if time.Since(re.refusedAt) < refusalMemory {
		size = re.refusedSize
	}
	t.mu.Unlock()
	var err error
	if !o.Admitted {
		err = re.checkStoreQuota(size, o.Drains)
	}
	if err == nil && t.name.IsPersistent() {
		err = t.env.Host.CheckDiskFull()
	}
	if err == nil && !o.Admitted && !re.exempts(o.Drains) {
		err = re.checkQuota()
	}
	if err != nil {
		return fmt.Errorf("cannot create producer on topic %s: %w", t.name, err)
	}
	return nil
}

// EnforceStoreQuota disconnects the topic's producers if the store is too full for its backlog to grow.
func (re *Retention) EnforceStoreQuota() {
	t := re.topic
	t.mu.Lock()
	defer t.mu.Unlock()
	if err := re.checkStoreQuota(0, edge.TopicName{}); err != nil {
		t.producers.refuseLocked(err, (*Producer).usesReserve)
	}
}

// SlowestSubscription returns the name of the durable subscription with the largest backlog, or "" if
// there is none.
func (re *Retention) SlowestSubscription() (name string) {
	ledgers, most := re.topic.log.Ledgers(), int64(-1)
	for _, s := range re.topic.subs.all() {
		end := cmp.Or(s.end.Load(), &edge.Latest)
		if bytes := ledgers.BytesBetween(*s.markDelete.Load(), *end); s.durable && bytes > most {
			name, most = s.name, bytes
		}
	}
	return name
}

// ReaderBytes returns the size of the acknowledged entries that are kept only for readers, which
// are non-durable subscriptions.
func (re *Retention) ReaderBytes() int64 {
	ledgers, subs := re.topic.log.Ledgers(), re.topic.subs.all()
	return ledgers.BytesBetween(minMarkDelete(subs, ledgers), minDurableMarkDelete(subs, ledgers))
}

// SkipReaders moves the slowest readers past about the given number of ReaderBytes, so that these can
// be trimmed. It counts and logs the messages that they miss.
func (re *Retention) SkipReaders(bytes int64) {
	ledgers, subs := re.topic.log.Ledgers(), re.topic.subs.all()
	upTo := edge.Min(ledgers.PositionAfterBytes(minMarkDelete(subs, ledgers), bytes), minDurableMarkDelete(subs, ledgers))
	var dropped int64
	for _, s := range subs {
		if !s.durable {
			dropped += s.dropMessages(upTo, edge.DropFull, nil)
		}
	}
	re.countDropped(dropped, "the store is out of space; a slow reader skips the oldest messages")
}
