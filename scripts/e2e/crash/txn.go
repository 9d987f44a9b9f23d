package main

import (
	"context"
	"fmt"
	"math/rand/v2"
	"strings"
	"sync"
	"time"

	"github.com/apache/pulsar-client-go/pulsar"
)

// Each transaction copies messages from a source topic to two targets and acknowledges them. After
// a kill, a message is either in both targets exactly once, or still in the source.
const (
	txnSource = "crash-txn-source"
	txnSub    = "transform"
	txnFence  = "fence/"
	// txnTimeout is the transaction timeout. After a restart, a transaction that was left open
	// blocks later messages for this long.
	txnTimeout = 2 * time.Second
	// txnBacklog is the source backlog at which a round publishes no more, because each
	// verification holds the whole backlog unacknowledged.
	txnBacklog = 2000
	// txnStall is the number of rounds without a commit after which the run fails.
	txnStall = 30
)

var txnTargets = []string{"crash-txn-x", "crash-txn-y"}

// txnJournal records the state of the messages of the transactional load, by payload.
type txnJournal struct {
	mu        sync.Mutex
	published map[string]bool           // published to the source with a receipt
	committed map[string]bool           // part of a confirmed commit
	copies    map[string]map[string]int // number of copies, by target and payload
	backlog   int                       // the source's backlog at the last verification
	stalled   int                       // verifications since the last commit
	totals    struct{ commits, aborts int }
}

func newTxnJournal() *txnJournal {
	j := &txnJournal{published: map[string]bool{}, committed: map[string]bool{}, copies: map[string]map[string]int{}}
	for _, t := range txnTargets {
		j.copies[t] = map[string]int{}
	}

	return j
}

// feed publishes to the source. It does not batch, because the Go client's transactional ack of a
// batch repeats the acks of an earlier, aborted transaction.
func (j *txnJournal) feed(ctx context.Context, c pulsar.Client, r *rand.Rand, round int) {
	j.mu.Lock()
	enough := j.backlog >= txnBacklog
	j.mu.Unlock()
	if enough {
		return
	}

	p, err := c.CreateProducer(pulsar.ProducerOptions{
		Topic:           txnSource,
		Name:            fmt.Sprintf("feed-r%d", round),
		DisableBatching: true,
	})
	if err != nil {
		return
	}

	for n := 0; ctx.Err() == nil; n++ {
		payload := fmt.Sprintf("%d/%d", round, n)
		p.SendAsync(ctx, &pulsar.ProducerMessage{Payload: []byte(payload)},
			func(_ pulsar.MessageID, _ *pulsar.ProducerMessage, err error) {
				if err == nil {
					j.mu.Lock()
					j.published[payload] = true
					j.mu.Unlock()
				}
			})
		sleep(ctx, time.Duration(r.IntN(6))*time.Millisecond)
	}
}

// transform copies messages from the source to the targets until ctx is done. It aborts some
// transactions.
func (j *txnJournal) transform(ctx context.Context, c pulsar.Client, r *rand.Rand) {
	s, err := c.Subscribe(pulsar.ConsumerOptions{
		Topic:                       txnSource,
		SubscriptionName:            txnSub,
		Type:                        pulsar.Shared,
		SubscriptionInitialPosition: pulsar.SubscriptionPositionEarliest,
	})
	if err != nil {
		return
	}

	var to []pulsar.Producer
	for _, t := range txnTargets {
		p, err := c.CreateProducer(pulsar.ProducerOptions{
			Topic:                   t,
			DisableBatching:         r.IntN(2) == 0,
			BatchingMaxPublishDelay: time.Millisecond,
		})
		if err != nil {
			return
		}

		to = append(to, p)
	}

	for ctx.Err() == nil {
		if !j.runTxn(ctx, c, r, s, to) {
			return
		}
	}
}

// runTxn runs one transaction. It returns false once the broker is dead.
func (j *txnJournal) runTxn(
	ctx context.Context, c pulsar.Client, r *rand.Rand, consumer pulsar.Consumer, to []pulsar.Producer,
) bool {
	txn, err := c.NewTransaction(txnTimeout)
	if err != nil {
		return ctx.Err() == nil
	}

	var moved []string
	for range 1 + r.IntN(4) {
		m, err := consumer.Receive(ctx)
		if err != nil {
			return false
		}

		for _, p := range to {
			if _, err := p.Send(ctx, &pulsar.ProducerMessage{Payload: m.Payload(), Transaction: txn}); err != nil {
				return ctx.Err() == nil
			}
		}

		if consumer.AckWithTxn(m, txn) != nil {
			return ctx.Err() == nil
		}

		moved = append(moved, string(m.Payload()))
	}

	abort := r.IntN(5) == 0
	if abort {
		err = txn.Abort(ctx)
	} else {
		err = txn.Commit(ctx)
	}

	if err != nil {
		return ctx.Err() == nil
	}

	j.mu.Lock()
	defer j.mu.Unlock()

	if abort {
		j.totals.aborts++
		return true
	}

	j.totals.commits++
	j.stalled = 0
	for _, payload := range moved {
		j.committed[payload] = true
	}

	return true
}

// verify checks the location of every message.
func (j *txnJournal) verify(c pulsar.Client) error {
	for _, t := range txnTargets {
		if err := j.readTarget(c, t); err != nil {
			return fmt.Errorf("topic %s: %w", t, err)
		}
	}

	left, err := j.readSource(c)
	if err != nil {
		return fmt.Errorf("topic %s: %w", txnSource, err)
	}

	j.mu.Lock()
	defer j.mu.Unlock()

	if j.backlog, j.stalled = len(left), j.stalled+1; j.stalled > txnStall {
		return fmt.Errorf("no transaction was committed in %d rounds", txnStall)
	}

	for _, all := range []map[string]int{j.copies[txnTargets[0]], j.copies[txnTargets[1]]} {
		for payload := range all {
			j.published[payload] = true // even if its receipt was lost
		}
	}

	for payload := range j.published {
		if err := j.check(payload, left[payload]); err != nil {
			return err
		}
	}

	return nil
}

// check verifies one message. inSource reports whether the source still delivers it.
func (j *txnJournal) check(payload string, inSource bool) error {
	x := j.copies[txnTargets[0]][payload]
	y := j.copies[txnTargets[1]][payload]
	switch {
	case x != y || x > 1:
		return fmt.Errorf("message %s occurs %d times in %s and %d times in %s",
			payload, x, txnTargets[0], y, txnTargets[1])
	case j.committed[payload] && x == 0:
		return fmt.Errorf("message %s was committed but is lost", payload)
	case inSource && x == 1:
		return fmt.Errorf("message %s was copied but is redelivered", payload)
	case !inSource && x == 0:
		return fmt.Errorf("message %s was neither copied nor redelivered", payload)
	}

	return nil
}

func (j *txnJournal) summary() string {
	j.mu.Lock()
	defer j.mu.Unlock()

	return fmt.Sprintf("%d commits, %d aborts, %d messages copied",
		j.totals.commits, j.totals.aborts, len(j.copies[txnTargets[0]]))
}

func (j *txnJournal) untested() string {
	j.mu.Lock()
	defer j.mu.Unlock()

	switch {
	case j.totals.commits == 0:
		return "no transaction was committed"
	case j.totals.aborts == 0:
		return "no transaction was aborted"
	}

	return ""
}

// readTarget reads up to a new fence message, which is delivered only after all earlier
// transactions have ended.
func (j *txnJournal) readTarget(c pulsar.Client, topic string) error {
	s, err := c.Subscribe(pulsar.ConsumerOptions{
		Topic: topic, SubscriptionName: auditSub, Type: pulsar.Exclusive, AckWithResponse: true,
		SubscriptionInitialPosition: pulsar.SubscriptionPositionEarliest,
	})
	if err != nil {
		return err
	}
	defer s.Close()

	fence, err := publishFence(c, topic)
	if err != nil {
		return err
	}

	for {
		m, err := receive(s)
		if err != nil {
			return err
		}

		switch payload := string(m.Payload()); {
		case payload == fence:
			return s.AckCumulative(m)
		case !strings.HasPrefix(payload, txnFence):
			j.mu.Lock()
			j.copies[topic][payload]++
			j.mu.Unlock()
		}
	}
}

// publishFence publishes a unique message and returns its payload.
func publishFence(c pulsar.Client, topic string) (string, error) {
	p, err := c.CreateProducer(pulsar.ProducerOptions{Topic: topic, DisableBatching: true})
	if err != nil {
		return "", err
	}
	defer p.Close()

	fence := fmt.Sprint(txnFence, time.Now().UnixNano())
	_, err = p.Send(context.Background(), &pulsar.ProducerMessage{Payload: []byte(fence)})

	return fence, err
}

// txnQuiet is the idle time after which the source counts as fully read. Aborted messages are
// redelivered shortly after the targets are unblocked.
const txnQuiet = 500 * time.Millisecond

// readSource returns the messages that the source still delivers, without acknowledging them.
func (j *txnJournal) readSource(c pulsar.Client) (left map[string]bool, err error) {
	s, err := c.Subscribe(pulsar.ConsumerOptions{
		Topic: txnSource, SubscriptionName: txnSub, Type: pulsar.Shared, ReceiverQueueSize: 10_000,
		SubscriptionInitialPosition: pulsar.SubscriptionPositionEarliest,
	})
	if err != nil {
		return nil, err
	}
	defer s.Close()

	fence, err := publishFence(c, txnSource)
	if err != nil {
		return nil, err
	}

	left = map[string]bool{}
	for reached, wait := false, receiveTimeout; ; {
		m, err := receiveWithin(s, wait)
		switch {
		case err != nil && reached:
			return left, nil
		case err != nil:
			return nil, err
		case !strings.HasPrefix(string(m.Payload()), txnFence):
			left[string(m.Payload())] = true
			continue
		case string(m.Payload()) == fence:
			reached = true
			wait = txnQuiet
		}

		if err := s.Ack(m); err != nil {
			return nil, err
		}
	}
}
