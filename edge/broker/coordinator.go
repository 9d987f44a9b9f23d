package broker

import (
	"fmt"
	"slices"
	"sync"
	"time"

	"wayside/edge"
	"wayside/edge/memory"
)

// Coordinator begins and ends transactions (protocol 2.12), with the id 0 among
// coordinators. What it decides is durable before it is done: a record of each
// transaction, with all that takes part, stands in the store until it has ended
// everywhere. Its methods never wait; done runs when the change is durable or has failed.
type Coordinator struct {
	b     *Broker
	store edge.KV

	mu     sync.Mutex // leaf; held while records are handed to the store, for their order
	open   map[uint64]*txn
	next   uint64 // id of the next one
	leased uint64 // ids below are given away, whatever happens
	texts  int    // bytes of names in all records
	closed bool
}

// txn is a transaction that has not ended.
type txn struct {
	id      edge.TxnID
	record  txnRecord
	state   TxnState
	members map[TxnSubscription]int // who takes part, with its place in the record; a topic has Subscription ""
	ended   map[edge.TopicName]bool // topics that have ended their part
	text    int
	memory  memory.Charge
	saving  bool          // a record with new members is being written
	joining []func(error) // wait for the next such write
	opened  time.Time
	timer   *time.Timer
	waiting []func(error) // for its end
}

// Begin opens a transaction of a role that is aborted when so much time has passed.
func (c *Coordinator) Begin(role string, timeout time.Duration, done func(edge.TxnID, error)) {
	if err := c.begin(role, timeout, done); err != nil {
		done(edge.TxnID{}, err)
	}
}

func (c *Coordinator) begin(role string, timeout time.Duration, done func(edge.TxnID, error)) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	if err := c.mayBeginLocked(); err != nil {
		return err
	}
	if timeout < 0 || timeout > maxTxnTime {
		timeout = maxTxnTime
	}
	x := &txn{id: edge.TxnID{Least: c.next}, record: txnRecord{Timeout: timeout.Milliseconds(), Owner: role}}
	x.memory = c.b.limiter.Metadata().NewCharge()
	if err := c.b.memoryRefusal(x.memory.TrySet(x.bytes(0, 0)), "a transaction"); err != nil {
		return err
	}
	c.next++
	c.leaseLocked()
	c.addLocked(x)
	c.putLocked(x, func(err error) {
		if err != nil {
			c.forget(x)
		}
		done(x.id, err)
	})
	return nil
}

// txnDisabled is what the reference says where transactions are switched off.
const txnDisabled = "Transactions are not enabled."

func (c *Coordinator) mayBeginLocked() error {
	switch {
	case c.closed:
		return edge.ErrClosing
	case !c.b.opts.Transactions:
		return fmt.Errorf("%w: %s", edge.ErrNotAllowed, txnDisabled)
	case len(c.open) >= maxTxns:
		return fmt.Errorf("%w: %d transactions are open", edge.ErrLimit, len(c.open))
	}
	return nil
}

// addLocked takes a transaction in and lets its time run.
func (c *Coordinator) addLocked(x *txn) {
	x.opened, x.members, x.ended = c.b.opts.Clock(), map[TxnSubscription]int{}, map[edge.TopicName]bool{}
	c.open[x.id.Least] = x
	if x.state == TxnOpen {
		c.armLocked(x, time.Duration(x.record.Timeout)*time.Millisecond)
	}
}

func (c *Coordinator) armLocked(x *txn, after time.Duration) {
	x.timer = time.AfterFunc(after, func() { c.expire(x) })
}

// expireRetry is when the end of a transaction whose time is over is tried again.
const expireRetry = time.Second

// expire aborts a transaction whose time is over.
func (c *Coordinator) expire(x *txn) {
	c.End(x.id, false, func(err error) {
		if err == nil {
			return
		}
		c.mu.Lock()
		defer c.mu.Unlock()
		if x.state == TxnOpen && c.open[x.id.Least] == x && !c.closed {
			c.armLocked(x, expireRetry)
		}
	})
}

// findLocked returns a transaction that is open or ending.
func (c *Coordinator) findLocked(id edge.TxnID) (*txn, error) {
	switch x := c.open[id.Least]; {
	case c.closed:
		return nil, edge.ErrClosing
	case id.Most != 0:
		return nil, fmt.Errorf("%w: Transaction coordinator with id %d not found", edge.ErrTxnCoordinator, id.Most)
	case x == nil:
		return nil, fmt.Errorf("%w: The transaction with this txdID `%v`not found ", edge.ErrTxnNotFound, id)
	default:
		return x, nil
	}
}

func (c *Coordinator) findOpenLocked(id edge.TxnID) (*txn, error) {
	x, err := c.findLocked(id)
	if err == nil && x.state != TxnOpen {
		return nil, fmt.Errorf("%w: transaction %v is %v", edge.ErrTxnStatus, id, x.state)
	}
	return x, err
}

// Allow says why a role may not change a transaction: its ids can be guessed. One that is not
// there is for whoever asks next to find.
func (c *Coordinator) Allow(role string, id edge.TxnID) error {
	c.mu.Lock()
	x, err := c.findLocked(id)
	c.mu.Unlock()
	if err != nil || x.record.Owner == role || c.b.IsSuperuser(role) {
		return nil
	}
	return fmt.Errorf("%w: Client is not authorized to change transaction %v", edge.ErrUnauthorized, id)
}

// AddTopics lets a transaction publish on topics, which are named as clients name them.
func (c *Coordinator) AddTopics(id edge.TxnID, topics []string, done func(error)) {
	adds := make([]txnAdd, len(topics))
	for i, t := range topics {
		adds[i].TxnSubscription = TxnSubscription{Topic: t}
	}
	c.join(id, adds, done)
}

// AddSubscriptions lets a transaction acknowledge on subscriptions.
func (c *Coordinator) AddSubscriptions(id edge.TxnID, subs []TxnSubscription, done func(error)) {
	adds := make([]txnAdd, len(subs))
	for i, s := range subs {
		adds[i].TxnSubscription = s
	}
	c.join(id, adds, done)
}

func (c *Coordinator) join(id edge.TxnID, adds []txnAdd, done func(error)) {
	if err := c.add(id, adds, done); err != nil {
		done(err)
	}
}

// txnAdd is a topic or a subscription that is about to take part.
type txnAdd struct {
	TxnSubscription
	name edge.TopicName
	end  edge.Position // where the topic ends now
}

func (c *Coordinator) add(id edge.TxnID, adds []txnAdd, done func(error)) error {
	for i := range adds {
		var err error
		if adds[i].name, err = edge.ParseTopicName(adds[i].Topic); err != nil {
			return err
		}
		if adds[i].Subscription == "" {
			adds[i].end = c.b.endOf(adds[i].name)
		}
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	x, err := c.findOpenLocked(id)
	if err == nil {
		err = c.takeLocked(x, adds)
	}
	if err == nil {
		if x.joining = append(x.joining, done); !x.saving {
			c.saveMembersLocked(x)
		}
	}
	return err
}

// saveMembersLocked writes the record of x. Members that join meanwhile share the next write,
// so that pipelined requests do not each queue a copy of the record.
func (c *Coordinator) saveMembersLocked(x *txn) {
	waiting := x.joining
	x.joining, x.saving = nil, true
	c.putLocked(x, func(err error) {
		c.mu.Lock()
		if x.saving = false; len(x.joining) > 0 {
			c.saveMembersLocked(x)
		}
		c.mu.Unlock()
		for _, done := range waiting {
			done(err)
		}
	})
}

// bytes estimates the memory of x with more members, whose names have text bytes.
func (x *txn) bytes(members, text int) int64 {
	return int64(txnBytes + len(x.record.Owner) + (len(x.members)+members)*txnMemberBytes + 4*(x.text+text))
}

// takeLocked notes who takes part, or says why that is too much.
func (c *Coordinator) takeLocked(x *txn, adds []txnAdd) error {
	text := 0
	for _, a := range adds {
		text += len(a.Topic) + len(a.Subscription)
	}
	if len(x.members)+len(adds) > maxTxnParts || x.text+text > maxTxnText || c.texts+text > maxTxnTexts {
		return fmt.Errorf("%w: too many topics and subscriptions take part in transactions", edge.ErrLimit)
	}
	if err := c.b.memoryRefusal(x.memory.TrySet(x.bytes(len(adds), text)), "a transaction's topics"); err != nil {
		return err
	}
	defer func() { x.memory.Set(x.bytes(0, 0)) }() // some may be members already
	for _, a := range adds {
		if !x.take(a.TxnSubscription, a.name) {
			continue
		}
		c.texts += len(a.Topic) + len(a.Subscription)
		if a.Subscription == "" {
			x.record.Topics = append(x.record.Topics, txnTopic{Name: a.Topic, Ledger: a.end.Ledger, Entry: a.end.Entry})
		} else {
			x.record.Subscriptions = append(x.record.Subscriptions, a.TxnSubscription)
		}
	}
	return nil
}

// take notes a member whose place in the record is the next one. It returns false if it is
// one already.
func (x *txn) take(who TxnSubscription, name edge.TopicName) bool {
	member := TxnSubscription{name.String(), who.Subscription}
	if _, ok := x.members[member]; ok {
		return false
	}
	place := len(x.record.Topics)
	if who.Subscription != "" {
		place = len(x.record.Subscriptions)
	}
	x.members[member] = place
	x.text += len(who.Topic) + len(who.Subscription)
	return true
}

// endOf is where a topic ends now, the zero position if it is not known.
func (b *Broker) endOf(name edge.TopicName) edge.Position {
	b.mu.Lock()
	s := b.open[name]
	_, known := b.known[name]
	b.mu.Unlock()
	if s != nil {
		select {
		case <-s.ready:
			if s.topic != nil {
				return s.topic.ledger.Ledgers().End()
			}
		default:
		}
	}
	if !known {
		return edge.Position{}
	}
	for _, r := range b.store.Summaries() {
		if r.Name == name {
			return r.End
		}
	}
	return edge.Position{}
}

// mayPublish says why a transaction may not publish on a topic. The topic is locked, so
// that what is let through stands in front of the transaction's end.
func (c *Coordinator) mayPublish(id edge.TxnID, topic edge.TopicName) error {
	_, err := c.member(id, TxnSubscription{Topic: topic.String()})
	return err
}

// mayAck returns the key under which what a transaction acknowledges on a subscription is
// stored, or says why it may not. The subscription is locked.
func (c *Coordinator) mayAck(id edge.TxnID, topic edge.TopicName, sub string) (key string, err error) {
	place, err := c.member(id, TxnSubscription{topic.String(), sub})
	return txnAcksKey(id, place), err
}

func (c *Coordinator) member(id edge.TxnID, who TxnSubscription) (place int, err error) {
	if !c.b.opts.Transactions {
		return 0, fmt.Errorf("%w: %s", edge.ErrNotAllowed, txnDisabled)
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	x, err := c.findOpenLocked(id)
	if err != nil {
		return 0, fmt.Errorf("%w: Transaction %v has been ended or never was. Please use a new transaction", edge.ErrNotAllowed, id)
	}
	place, ok := x.members[who]
	if !ok {
		return 0, fmt.Errorf("%w: %s takes no part in transaction %v", edge.ErrNotAllowed, who.Topic, id)
	}
	return place, nil
}

// Info tells of a transaction that has not ended.
func (c *Coordinator) Info(id edge.TxnID) (TxnInfo, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	x, err := c.findLocked(id)
	if err != nil {
		return TxnInfo{}, err
	}
	return x.info(), nil
}

// All tells of all transactions that have not ended, in no order.
func (c *Coordinator) All() []TxnInfo {
	c.mu.Lock()
	defer c.mu.Unlock()
	all := make([]TxnInfo, 0, len(c.open))
	for _, x := range c.open {
		all = append(all, x.info())
	}
	return all
}

// info is what is told of it. The coordinator is locked.
func (x *txn) info() TxnInfo {
	info := TxnInfo{
		ID: x.id, State: x.state, Opened: x.opened, Timeout: time.Duration(x.record.Timeout) * time.Millisecond,
		Subscriptions: slices.Clone(x.record.Subscriptions),
	}
	for _, t := range x.record.Topics {
		info.Topics = append(info.Topics, t.Name)
	}
	return info
}
