package websocket

import (
	"cmp"
	"errors"
	"fmt"
	"math"
	"math/rand/v2"
	"net/http"
	"strings"
	"time"

	"github.com/coder/websocket"

	"wayside/edge"
	"wayside/edge/admin/rest"
	"wayside/edge/broker"
	"wayside/edge/inproc"
	"wayside/edge/topic"
)

func newConsumer(c *conn, q *params) *consumer {
	ready := make(chan struct{}, 1)
	co := &consumer{
		conn: c, inbox: inbox{queue: inproc.NewInbox(inboxBytes, ready), ready: ready}, commands: make(chan command),
		unacked: unacked{messages: map[messageID]unackedMessage{}, capacity: unackedStep, timer: time.NewTimer(0)},
		window:  min(max(q.count("receiverQueueSize", maxWindow), 1), maxWindow),
		last:    map[int32]messageID{},
	}
	co.unacked.timer.Stop()
	q.unsupported(q.choice("cryptoFailureAction", "FAIL", "DISCARD", "CONSUME") != 0, "end-to-end encryption")

	return co
}

func openConsumer(c *conn, r *http.Request) (endpoint, error) {
	subscription, err := rest.SubscriptionName(r)
	if err != nil {
		return nil, err
	}

	if subscription == "pulsar.dedup" || strings.HasPrefix(subscription, "pulsar.repl") {
		return nil, rest.Errorf(http.StatusConflict, "Subscription name %s is reserved: use another name", subscription)
	}

	q := newParams(r)
	co := newConsumer(c, q)
	co.opts = edge.SubscribeOptions{
		Name:     strings.Clone(subscription),
		Consumer: cmp.Or(q.name("consumerName"), randomName()),
		Priority: q.count("priorityLevel", 0),
		Type:     edge.SubscriptionType(q.choice("subscriptionType", "Exclusive", "Shared", "Failover", "Key_Shared")),
		Initial:  edge.InitialPosition(q.choice("subscriptionInitialPosition", "Latest", "Earliest")),
		Durable:  q.choice("subscriptionMode", "Durable", "NonDurable") == 0,
	}
	co.pull = strings.EqualFold(q.Get("pullMode"), "true")
	co.nackDelay = q.millis("negativeAckRedeliveryDelay", 60_000)
	co.ackTimeout = q.millis("ackTimeoutMillis", 0)
	if co.ackTimeout > 0 && co.ackTimeout < time.Second {
		q.invalid("ackTimeoutMillis must be 0 or at least 1000")
	}

	if q.Has("maxRedeliverCount") || q.Has("deadLetterTopic") {
		co.maxRedeliveries = q.count("maxRedeliverCount", 0)
		if co.maxRedeliveries == 0 {
			q.invalid("a dead letter policy needs a maxRedeliverCount of at least 1")
		}

		name, err := edge.ParseTopicName(cmp.Or(q.name("deadLetterTopic"), c.topic.String()+"-"+subscription+"-DLQ"))
		if err != nil {
			q.invalid("deadLetterTopic: %v", err)
		} else if q.err == nil && c.srv.broker.Authorizer().AllowProduce(c.role, "Produce", name) != nil {
			return nil, rest.Errorf(http.StatusForbidden,
				"Role %s is not authorized to produce to the dead letter topic %s", c.role, name)
		}

		co.deadLetters = publisher{conn: c, topic: name}
	}

	return co.open(q)
}

func openReader(c *conn, r *http.Request) (endpoint, error) {
	q := newParams(r)
	co := newConsumer(c, q)
	co.opts = edge.SubscribeOptions{
		Name:     "reader-" + randomName(),
		Consumer: cmp.Or(q.name("readerName"), randomName()),
	}
	switch start := strings.ReplaceAll(q.name("messageId"), " ", "+"); start { // an unescaped + arrives as a space
	case "", "latest":
	case "earliest":
		co.opts.Initial = edge.InitialEarliest
	default:
		id, err := parseMessageID(start)
		if err != nil {
			q.invalid("messageId: %v", err)
		}

		n, _, _ := c.srv.broker.Describe(c.topic)
		if n > 0 && id.position != edge.Earliest && id.position != edge.Latest {
			q.invalid("messageId must be earliest or latest on a partitioned topic: read one partition instead")
		}

		if id.index < 0 {
			id.index = math.MaxInt32 // after the whole entry
		}

		_, partition := c.topic.Partition()
		co.opts.Start = &id.position
		co.last[int32(partition)] = id
	}

	return co.open(q)
}

func randomName() string { return fmt.Sprintf("%010x", rand.Uint64()>>24) }

// open subscribes to all partitions, unless q has an error.
func (co *consumer) open(q *params) (endpoint, error) {
	c := co.conn
	b := co.conn.srv.broker
	if err := cmp.Or(q.err, b.Authorizer().AllowConsume(c.role, c.topic, co.opts.Name)); err != nil {
		return nil, err
	}

	n, err := b.PartitionMetadata(c.ctx, c.topic, broker.CreateIfMissing)
	switch {
	case err != nil:
	case n == 0:
		err = co.addSource(c.topic)
	default:
		co.partitioned = true
		err = co.addPartitions()
	}

	if err != nil {
		co.close()
		return nil, err
	}

	// this applies to partitions that are added later
	co.opts.Initial = edge.InitialEarliest
	co.opts.Start = nil
	if !c.topic.IsPersistent() { // it drops messages for a consumer without permits
		co.inbox.setCredit(co.credit(), co.sources)
	}

	return co, nil
}

// addPartitions subscribes to the partitions that are new.
func (co *consumer) addPartitions() (err error) {
	n, ok := co.conn.srv.broker.Catalog().Partitions(co.conn.topic)
	if !ok {
		return edge.ErrTopicNotFound
	}

	for len(co.sources) < n && err == nil {
		err = co.addSource(co.conn.topic.WithPartition(len(co.sources)))
	}

	return err
}

func (co *consumer) addSource(name edge.TopicName) error {
	if err := co.conn.reserve(partitionBytes+len(name.Local), "a consumer"); err != nil {
		return err
	}

	s, err := co.subscribe(name, co.opts)
	if err == nil {
		co.sources = append(co.sources, s)
	}

	return err
}

func (co *consumer) subscribe(name edge.TopicName, o edge.SubscribeOptions) (*source, error) {
	_, partition := name.Partition()
	s := &source{inbox: &co.inbox, topic: name, partition: int32(partition)}

	return s, co.conn.attach(name, func(t *topic.Topic) (err error) {
		o.AutoSubscribe = t.AutoSubscribes()
		if s.core, err = t.Subscribe(co.conn.ctx, o, s, co.conn); err == nil {
			co.conn.setConsumer(name, s.core)
		}

		return err
	})
}

// resubscribe replaces the sources that the broker has closed, for example to unload a topic or to
// reset a cursor.
func (co *consumer) resubscribe() error {
	for i, s := range co.sources {
		reason := s.closed.Load()
		if reason == nil {
			continue
		}

		if !errors.Is(*reason, edge.ErrUnloaded) {
			return *reason
		}

		o := co.opts
		if !o.Durable { // the cursor was lost with the topic
			o.Start = new(s.core.LastID().MarkDelete.Next())
		}

		replacement, err := co.subscribe(s.topic, o)
		if err != nil {
			return err
		}

		co.sources[i] = replacement
	}

	return nil
}

// source returns the source of a partition, or nil.
func (co *consumer) source(partition int32) *source {
	switch {
	case !co.partitioned:
		return co.sources[0]
	case partition < 0 || int(partition) >= len(co.sources):
		return nil
	}

	return co.sources[partition]
}

// unsubscribe deletes the subscription. It returns errUnsubscribed on success.
func (co *consumer) unsubscribe() error {
	for _, s := range co.sources {
		if err := s.core.Unsubscribe(co.conn.ctx, false); err != nil {
			return rest.SubscriptionError(err, s.topic, co.opts.Name)
		}
	}

	return errUnsubscribed
}

var errUnsubscribed = closef(websocket.StatusNormalClosure, "Unsubscribed")

func (co *consumer) close() {
	for _, s := range co.sources {
		s.core.Close()
	}

	co.returnEntries()
	co.deadLetters.close()
	co.unacked.timer.Stop()
}
