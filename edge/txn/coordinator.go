package txn

import (
	"context"
	"fmt"
	"log/slog"
	"slices"
	"sync"
	"time"

	"wayside/edge"
	"wayside/edge/async"
	"wayside/edge/internal/pressure"
	"wayside/edge/memory"
)

// Participants is the coordinator's view of the topics.
type Participants interface {
	// LastPosition returns the position of a topic's last entry, or the zero position if it is not
	// known. It does not block.
	LastPosition(topic edge.TopicName) edge.Position
	// EndTxn commits or aborts a topic's part of a transaction and then calls Coordinator.MarkEnded.
	// It may block. After an error it is called again.
	EndTxn(ctx context.Context, topic edge.TopicName, part *Part) error
}

// Config holds the dependencies of a Coordinator.
type Config struct {
	// Enabled allows new transactions. Otherwise Resume aborts the stored ones that are open.
	Enabled bool
	Store   edge.KV
	// StoreDamaged reports that values may have been lost since the last run.
	StoreDamaged bool
	Topics       Participants
	// IsSuperuser reports whether a role may change the transactions of other roles.
	IsSuperuser func(role string) bool
	Pressure    *pressure.Monitor
	Tasks       *async.Group // runs the goroutines that end transactions
	Now         func() time.Time
	Logger      *slog.Logger
}

// Coordinator begins and ends transactions. It is the broker's only coordinator and has ID 0. It is
// safe for concurrent use. Its methods do not wait for writes: the done callback runs when the
// change is durable or has failed.
type Coordinator struct {
	cfg Config

	mu        sync.Mutex // leaf lock; held while queuing writes, to keep them in order
	open      map[uint64]*transaction
	quota     *memory.Quota // limits the size of open
	next      uint64        // next transaction ID
	leased    uint64        // IDs below this are reserved in the store
	nameBytes int           // bytes of names in all records
	closed    bool
}

// transaction is a transaction that has not ended.
type transaction struct {
	id           edge.TxnID
	record       record
	state        State
	members      map[Member]int          // index of each participant in the record; Subscription is "" for a topic
	ended        map[edge.TopicName]bool // topics that have ended their part
	nameBytes    int
	memory       memory.Charge
	saving       bool          // a record with new members is being written
	pendingJoins []func(error) // wait for the next such write
	opened       time.Time
	timer        *time.Timer
	endWaiters   []func(error) // callbacks of End
}

// Begin opens a transaction for the role of owner, which may be nil. The transaction is aborted after timeout.
func (c *Coordinator) Begin(owner *memory.Owner, timeout time.Duration, done func(edge.TxnID, error)) {
	if err := c.begin(owner, timeout, done); err != nil {
		done(edge.TxnID{}, err)
	}
}

func (c *Coordinator) begin(owner *memory.Owner, timeout time.Duration, done func(edge.TxnID, error)) error {
	c.mu.Lock()
	defer c.mu.Unlock()

	if err := c.checkBeginLocked(owner); err != nil {
		return err
	}

	if timeout < 0 || timeout > maxTimeout {
		timeout = maxTimeout
	}

	tx := &transaction{
		id:     edge.TxnID{Least: c.next},
		record: record{Timeout: timeout.Milliseconds(), Owner: owner.Role()},
	}
	tx.memory = c.cfg.Pressure.Limiter().Metadata().NewOwnedCharge(owner, memory.KindTransactions)
	if err := c.cfg.Pressure.Refuse(tx.memory.TrySet(tx.bytes(0, 0)), "a transaction"); err != nil {
		return err
	}

	c.next++
	c.leaseLocked()
	c.addLocked(tx)
	c.saveLocked(tx, func(err error) {
		if err != nil {
			c.discard(tx)
		}

		done(tx.id, err)
	})

	return nil
}

// DisabledMessage is Pulsar's error text for disabled transactions, followed by the remedy.
const DisabledMessage = "Transactions are not enabled. Set topics.transactions to true in the broker's configuration."

func (c *Coordinator) checkBeginLocked(owner *memory.Owner) error {
	switch {
	case c.closed:
		return edge.ErrClosing
	case !c.cfg.Enabled:
		return fmt.Errorf("%w: %s", edge.ErrNotAllowed, DisabledMessage)
	}

	return c.cfg.Pressure.CheckQuota(c.quota, owner, 1, "open transactions", "commit or abort some")
}

// addLocked registers a transaction and, if it is open, starts its timeout.
func (c *Coordinator) addLocked(tx *transaction) {
	tx.opened = c.cfg.Now()
	tx.members = map[Member]int{}
	tx.ended = map[edge.TopicName]bool{}
	c.open[tx.id.Least] = tx
	c.quota.Add(tx.memory.Owner(), 1)
	if tx.state == Open {
		c.armLocked(tx, time.Duration(tx.record.Timeout)*time.Millisecond)
	}
}

func (c *Coordinator) armLocked(tx *transaction, after time.Duration) {
	tx.timer = time.AfterFunc(after, func() { c.expire(tx) })
}

// expireRetry is the delay before retrying the abort of a timed-out transaction.
const expireRetry = time.Second

// expire aborts a transaction that has timed out.
func (c *Coordinator) expire(tx *transaction) {
	c.End(tx.id, false, func(err error) {
		if err == nil {
			return
		}

		c.mu.Lock()
		defer c.mu.Unlock()

		if tx.state == Open && c.open[tx.id.Least] == tx && !c.closed {
			c.armLocked(tx, expireRetry)
		}
	})
}

// findLocked returns a transaction that is open or ending.
func (c *Coordinator) findLocked(id edge.TxnID) (*transaction, error) {
	switch tx := c.open[id.Least]; {
	case c.closed:
		return nil, edge.ErrClosing
	case id.Most != 0:
		return nil, fmt.Errorf("%w: Transaction coordinator with id %d not found", edge.ErrTxnCoordinator, id.Most)
	case tx == nil:
		return nil, fmt.Errorf("%w: The transaction with this txdID `%v`not found ", edge.ErrTxnNotFound, id)
	default:
		return tx, nil
	}
}

func (c *Coordinator) findOpenLocked(id edge.TxnID) (*transaction, error) {
	tx, err := c.findLocked(id)
	if err == nil && tx.state != Open {
		return nil, fmt.Errorf("%w: transaction %v is %v", edge.ErrTxnStatus, id, tx.state)
	}

	return tx, err
}

// Allow returns an error if role may not change a transaction; the check is needed because IDs are
// guessable. It returns nil for an unknown transaction, which the operation itself reports.
func (c *Coordinator) Allow(role string, id edge.TxnID) error {
	c.mu.Lock()
	tx, err := c.findLocked(id)
	c.mu.Unlock()
	if err != nil || tx.record.Owner == role || c.cfg.IsSuperuser(role) {
		return nil
	}

	return fmt.Errorf("%w: Client is not authorized to change transaction %v", edge.ErrUnauthorized, id)
}

// Join adds participants to an open transaction: topics that it publishes to, and subscriptions
// on which it acknowledges. Topics may have any form that clients use. done is called once they are durable.
func (c *Coordinator) Join(id edge.TxnID, members []Member, done func(error)) {
	if err := c.add(id, members, done); err != nil {
		done(err)
	}
}

// participant is a topic or subscription that is joining a transaction.
type participant struct {
	Member
	name edge.TopicName
	end  edge.Position // the topic's current end
}

func (c *Coordinator) add(id edge.TxnID, members []Member, done func(error)) error {
	joining := make([]participant, len(members))
	for i, m := range members {
		name, err := edge.ParseTopicName(m.Topic)
		if err != nil {
			return err
		}

		joining[i] = participant{Member: m, name: name}
		if m.Subscription == "" {
			joining[i].end = c.cfg.Topics.LastPosition(name)
		}
	}

	c.mu.Lock()
	defer c.mu.Unlock()

	tx, err := c.findOpenLocked(id)
	if err == nil {
		err = c.addMembersLocked(tx, joining)
	}

	if err == nil {
		tx.pendingJoins = append(tx.pendingJoins, done)
		if !tx.saving {
			c.saveMembersLocked(tx)
		}
	}

	return err
}

// saveMembersLocked writes the record of tx. Members that join meanwhile share the next write,
// so that pipelined requests do not each queue a copy of the record.
func (c *Coordinator) saveMembersLocked(tx *transaction) {
	waiting := tx.pendingJoins
	tx.pendingJoins = nil
	tx.saving = true
	c.saveLocked(tx, func(err error) {
		c.mu.Lock()
		tx.saving = false
		if len(tx.pendingJoins) > 0 {
			c.saveMembersLocked(tx)
		}

		c.mu.Unlock()

		for _, done := range waiting {
			done(err)
		}
	})
}

// bytes estimates the memory of tx with more members, whose names total nameBytes.
func (tx *transaction) bytes(members, nameBytes int) int64 {
	return int64(txnBytes + len(tx.record.Owner) + (len(tx.members)+members)*txnMemberBytes +
		4*(tx.nameBytes+nameBytes))
}

// addMembersLocked adds participants to tx, or returns an error if that exceeds a limit.
func (c *Coordinator) addMembersLocked(tx *transaction, joining []participant) error {
	nameBytes := 0
	for _, a := range joining {
		nameBytes += len(a.Topic) + len(a.Subscription)
	}

	if len(tx.members)+len(joining) > maxParticipants || tx.nameBytes+nameBytes > maxNameBytes ||
		c.nameBytes+nameBytes > maxTotalNameBytes {
		return fmt.Errorf("%w: too many topics and subscriptions in open transactions", edge.ErrLimit)
	}

	err := c.cfg.Pressure.Refuse(tx.memory.TrySet(tx.bytes(len(joining), nameBytes)), "a transaction's topics")
	if err != nil {
		return err
	}

	defer func() { tx.memory.Set(tx.bytes(0, 0)) }() // some may be members already

	for _, a := range joining {
		if _, ok := tx.members[Member{a.name.String(), a.Subscription}]; ok {
			continue
		}

		c.nameBytes += len(a.Topic) + len(a.Subscription)
		if a.Subscription == "" {
			tx.addMember(a.Member, len(tx.record.Topics))
			tx.record.Topics = append(tx.record.Topics, topicRecord{
				Name:   a.Topic,
				Ledger: a.end.Ledger,
				Entry:  a.end.Entry,
			})
		} else {
			tx.addMember(a.Member, len(tx.record.Subscriptions))
			tx.record.Subscriptions = append(tx.record.Subscriptions, a.Member)
		}
	}

	return nil
}

// CheckPublish returns an error if a transaction may not publish on a topic. The caller must hold
// the topic's lock, so that an accepted entry precedes the transaction's end marker.
func (c *Coordinator) CheckPublish(id edge.TxnID, topic edge.TopicName) error {
	_, err := c.member(id, Member{Topic: topic.String()})
	return err
}

// CheckAck returns the store key for a transaction's acknowledgements on a subscription, or an
// error if it may not acknowledge there. The caller must hold the subscription's lock.
func (c *Coordinator) CheckAck(id edge.TxnID, topic edge.TopicName, sub string) (key string, err error) {
	index, err := c.member(id, Member{topic.String(), sub})
	return acksKey(id, index), err
}

func (c *Coordinator) member(id edge.TxnID, m Member) (index int, err error) {
	if !c.cfg.Enabled {
		return 0, fmt.Errorf("%w: %s", edge.ErrNotAllowed, DisabledMessage)
	}

	c.mu.Lock()
	defer c.mu.Unlock()

	tx, err := c.findOpenLocked(id)
	if err != nil {
		return 0, fmt.Errorf("%w: Transaction %v has ended or does not exist. Please use a new transaction",
			edge.ErrNotAllowed, id)
	}

	index, ok := tx.members[m]
	if !ok {
		return 0, fmt.Errorf("%w: %s was not added to transaction %v", edge.ErrNotAllowed, m.Topic, id)
	}

	return index, nil
}

// Info describes a transaction that has not ended.
func (c *Coordinator) Info(id edge.TxnID) (Info, error) {
	c.mu.Lock()
	defer c.mu.Unlock()

	tx, err := c.findLocked(id)
	if err != nil {
		return Info{}, err
	}

	return tx.info(), nil
}

// All describes all transactions that have not ended, in no particular order.
func (c *Coordinator) All() []Info {
	c.mu.Lock()
	defer c.mu.Unlock()

	all := make([]Info, 0, len(c.open))
	for _, tx := range c.open {
		all = append(all, tx.info())
	}

	return all
}

// info requires the coordinator's lock.
func (tx *transaction) info() Info {
	info := Info{
		ID: tx.id, State: tx.state, Opened: tx.opened, Timeout: time.Duration(tx.record.Timeout) * time.Millisecond,
		Subscriptions: slices.Clone(tx.record.Subscriptions),
	}
	for _, t := range tx.record.Topics {
		info.Topics = append(info.Topics, t.Name)
	}

	return info
}
