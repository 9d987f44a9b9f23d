package main

import (
	"context"
	"fmt"
	"strconv"
	"strings"
	"time"

	"github.com/apache/pulsar-client-go/pulsar"
)

// receiveTimeout bounds the wait for an expected message.
const receiveTimeout = 20 * time.Second

// verify compares the broker's data with the journal.
func verify(c pulsar.Client, j *journal) error {
	for _, t := range topics {
		if err := audit(c, j, t); err != nil {
			return fmt.Errorf("topic %s: %w", t, err)
		}

		if err := drain(c, j, t); err != nil {
			return fmt.Errorf("topic %s: %w", t, err)
		}
	}

	return j.txns.verify(c)
}

// audit reads all messages since the last verification, and checks them against their receipts.
func audit(c pulsar.Client, j *journal, topic string) error {
	s, err := c.Subscribe(pulsar.ConsumerOptions{
		Topic: topic, SubscriptionName: auditSub, Type: pulsar.Exclusive, AckWithResponse: true,
		SubscriptionInitialPosition: pulsar.SubscriptionPositionEarliest, EnableBatchIndexAcknowledgment: true,
	})
	if err != nil {
		return fmt.Errorf("audit: %w", err)
	}
	defer s.Close()

	state := j.topic[topic]
	end, err := lastID(s)
	if err != nil {
		return err
	}

	seen := map[string]entryID{}
	var newest pulsar.Message
	for state.last.less(end) {
		m, err := receive(s)
		if err != nil {
			return fmt.Errorf("audit stopped at %v, the last message is %v: %w", state.last, end, err)
		}

		if err := state.read(m, seen); err != nil {
			return err
		}

		newest = m
	}

	for payload, id := range state.receipts {
		got, ok := seen[payload]
		if !ok {
			return fmt.Errorf("message %v had a receipt but is lost: %.60s", id, payload)
		}

		if got != id {
			return fmt.Errorf("message %.60s had the receipt %v but has the ID %v", payload, id, got)
		}
	}

	j.totals.seen += len(seen)
	clear(state.receipts)

	for payload := range seen {
		state.unacked[payload] = true
	}

	if newest == nil {
		return nil
	}

	return s.AckCumulative(newest)
}

// message is the part of pulsar.Message that the audit uses.
type message interface {
	ID() pulsar.MessageID
	Payload() []byte
}

// read checks that IDs increase, that no payload repeats, and that each producer's numbers are
// consecutive.
func (j *topicJournal) read(m message, seen map[string]entryID) error {
	id := idOf(m.ID())
	payload := string(m.Payload())
	if !j.last.less(id) {
		return fmt.Errorf("id %v came after %v", id, j.last)
	}

	if old, ok := seen[payload]; ok {
		return fmt.Errorf("message %.60s is duplicated, as %v and %v", payload, old, id)
	}

	part := strings.SplitN(payload, "/", 4)
	if len(part) != 4 {
		return fmt.Errorf("message %v has a malformed payload: %.60q", id, payload)
	}

	n, err := strconv.Atoi(part[2])
	if err != nil {
		return err
	}

	producer := part[0] + "/" + part[1]
	last, ok := j.lastNumber[producer]
	isFirst := !ok && n == 0
	isNext := ok && n == last+1
	if !isFirst && !isNext {
		return fmt.Errorf("message %v is number %d of %s, after %d", id, n, producer, last)
	}

	j.lastNumber[producer] = n
	j.last = id
	seen[payload] = id

	return nil
}

// drain empties workSub. Unacknowledged messages must be redelivered, and those with a confirmed
// acknowledgement must not be.
func drain(c pulsar.Client, j *journal, topic string) error {
	s, err := c.Subscribe(pulsar.ConsumerOptions{
		Topic: topic, SubscriptionName: workSub, Type: pulsar.Shared,
		SubscriptionInitialPosition: pulsar.SubscriptionPositionEarliest, EnableBatchIndexAcknowledgment: true,
	})
	if err != nil {
		return fmt.Errorf("drain: %w", err)
	}
	defer s.Close()

	state := j.topic[topic]
	for payload := range state.ackSent {
		delete(state.unacked, payload)
	}

	for len(state.unacked) > 0 {
		m, err := receive(s)
		if err != nil {
			return fmt.Errorf("%d unacknowledged messages were not redelivered: %w", len(state.unacked), err)
		}

		if err := state.ackRedelivered(s, m); err != nil {
			return err
		}
	}

	for { // messages with an unconfirmed ack may be redelivered too
		m, err := receiveWithin(s, 100*time.Millisecond)
		if err != nil {
			break
		}

		if err := state.ackRedelivered(s, m); err != nil {
			return err
		}
	}

	clear(state.ackSent)
	clear(state.confirmed)

	return nil
}

func (j *topicJournal) ackRedelivered(consumer pulsar.Consumer, m pulsar.Message) error {
	payload := string(m.Payload())
	if j.confirmed[payload] {
		return fmt.Errorf("message %v was redelivered after its acknowledgement was confirmed: %.60s",
			idOf(m.ID()), payload)
	}

	delete(j.unacked, payload)

	return consumer.Ack(m)
}

func lastID(consumer pulsar.Consumer) (entryID, error) {
	ids, err := consumer.GetLastMessageIDs()
	if err != nil {
		return entryID{}, fmt.Errorf("last message id: %w", err)
	}

	return idOf(ids[0]), nil
}

func receive(consumer pulsar.Consumer) (pulsar.Message, error) {
	return receiveWithin(consumer, receiveTimeout)
}

func receiveWithin(consumer pulsar.Consumer, d time.Duration) (pulsar.Message, error) {
	ctx, cancel := context.WithTimeout(context.Background(), d)
	defer cancel()

	return consumer.Receive(ctx)
}
