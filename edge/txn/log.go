package txn

import (
	"cmp"
	"encoding/json"
	"fmt"
	"strconv"
	"strings"

	"wayside/edge"
	"wayside/edge/memory"
)

// record is the stored form of a transaction. It is JSON, so that later versions can add fields.
type record struct {
	Timeout       int64         `json:"timeout"` // ms
	Owner         string        `json:"owner,omitempty"`
	State         State         `json:"state,omitempty"`
	Topics        []topicRecord `json:"topics,omitempty"`
	Subscriptions []Member      `json:"subscriptions,omitempty"` // append-only: the index is part of acksKey
}

// topicRecord is a participating topic and its end position when it joined.
type topicRecord struct {
	Name   string `json:"name"`
	Ledger int64  `json:"l"`
	Entry  int64  `json:"e"`
}

// Part is a topic's part in a transaction.
type Part struct {
	ID        edge.TxnID
	Commit    bool
	Published bool
	After     edge.Position // the transaction has no entries at or before this position
	Acks      []AckParticipant
}

// AckParticipant is a subscription that the transaction acknowledges on.
type AckParticipant struct{ Subscription, Key string }

// leaseStep is the number of IDs reserved per write.
const leaseStep = 1_000

// leaseLocked reserves IDs in the store, so that none is reused after a crash. The reservation
// becomes durable before any record that uses it.
func (c *Coordinator) leaseLocked() {
	if c.next <= c.leased {
		return
	}

	c.leased = c.next + leaseStep
	c.cfg.Store.PutValue(keyTxnNext, strconv.AppendUint(nil, c.leased, 10), func(error) {})
}

// saveLocked queues a write of a transaction's record.
func (c *Coordinator) saveLocked(tx *transaction, done func(error)) {
	raw, _ := json.Marshal(tx.record) // cannot fail
	c.cfg.Store.PutValue(recordKey(tx.id), raw, func(err error) {
		if err != nil {
			err = fmt.Errorf("%w: save transaction %v: %w", edge.ErrStorage, tx.id, err)
		}

		done(err)
	})
}

// deleteRecordsLocked queues the deletion of all stored state of a transaction.
func (c *Coordinator) deleteRecordsLocked(tx *transaction) {
	for i := range tx.record.Subscriptions {
		c.cfg.Store.PutValue(acksKey(tx.id, i), nil, func(error) {})
	}

	c.cfg.Store.PutValue(recordKey(tx.id), nil, func(error) {})
}

// ReadAcks reads the stored acknowledgements under key. It returns nil if there are none.
func (c *Coordinator) ReadAcks(key string) ([]byte, error) { return edge.GetValue(c.cfg.Store, key) }

// Load returns a coordinator with the stored transactions. The timeouts of open ones restart.
func Load(cfg Config) (*Coordinator, error) {
	c := &Coordinator{cfg: cfg, open: map[uint64]*transaction{}, quota: memory.NewQuota(maxTxns)}
	acks := map[string]bool{}
	var loadErr error
	err := cfg.Store.ScanValues(keyTxn, func(key string, value []byte) bool {
		switch {
		case key == keyTxnNext:
			n, _ := strconv.ParseUint(string(value), 10, 64)
			c.next = max(c.next, n)
		case strings.HasPrefix(key, keyTxnOpen):
			loadErr = c.load(key[len(keyTxnOpen):], value)
		case strings.HasPrefix(key, keyTxnAcks):
			acks[key] = true
		}

		return loadErr == nil
	})
	if err = cmp.Or(err, loadErr); err != nil {
		return nil, err
	}

	for _, tx := range c.open {
		for i := range tx.record.Subscriptions {
			delete(acks, acksKey(tx.id, i))
		}
	}

	for key := range acks { // left by transactions that have ended
		c.cfg.Store.PutValue(key, nil, func(error) {})
	}

	if cfg.StoreDamaged {
		// The lease may be lost. A reused ID could be on a topic's list of aborted transactions.
		c.next = max(c.next, uint64(max(c.cfg.Now().UnixMicro(), 0)))
	}

	c.leased = c.next

	return c, nil
}

func (c *Coordinator) load(id string, value []byte) error {
	least, err := strconv.ParseUint(id, 16, 64)
	tx := &transaction{id: edge.TxnID{Least: least}}
	if err == nil {
		err = json.Unmarshal(value, &tx.record)
	}

	if err != nil {
		return fmt.Errorf("load transaction %s: %w", id, err)
	}

	tx.state = min(max(tx.record.State, Open), Aborting)
	c.next = max(c.next, least+1)
	c.mu.Lock()
	defer c.mu.Unlock()

	tx.memory = c.cfg.Pressure.Limiter().Metadata().NewOwnedCharge(memory.NewOwner(tx.record.Owner, ""),
		memory.KindTransactions)
	c.addLocked(tx)
	tx.restoreMembers()
	c.nameBytes += tx.nameBytes
	tx.memory.Set(tx.bytes(0, 0))

	return nil
}

// restoreMembers rebuilds tx.members from the record.
func (tx *transaction) restoreMembers() {
	for i, t := range tx.record.Topics {
		tx.addMember(Member{Topic: t.Name}, i)
	}

	for i, s := range tx.record.Subscriptions {
		tx.addMember(s, i)
	}
}

func (tx *transaction) addMember(m Member, index int) {
	tx.nameBytes += len(m.Topic) + len(m.Subscription)
	if name, err := edge.ParseTopicName(m.Topic); err == nil {
		tx.members[Member{name.String(), m.Subscription}] = index
	}
}

// PartsOf returns the topic's parts in the transactions that it has not ended yet.
func (c *Coordinator) PartsOf(topic edge.TopicName) (parts []Part) {
	c.mu.Lock()
	defer c.mu.Unlock()

	if len(c.open) == 0 {
		return nil
	}

	full := topic.String()
	for _, tx := range c.open {
		if p := tx.part(full); !tx.ended[topic] && (p.Published || len(p.Acks) > 0) {
			parts = append(parts, p)
		}
	}

	return parts
}

// part returns a topic's part in the transaction.
func (tx *transaction) part(topic string) Part {
	p := Part{ID: tx.id, Commit: tx.state == Committing}
	for m, index := range tx.members {
		switch {
		case m.Topic != topic:
		case m.Subscription == "":
			t := tx.record.Topics[index]
			p.Published = true
			p.After = edge.Position{Ledger: t.Ledger, Entry: t.Entry}
		default:
			p.Acks = append(p.Acks, AckParticipant{m.Subscription, acksKey(tx.id, index)})
		}
	}

	return p
}

// ParseRecordKey returns the ID of the transaction whose record is stored under key, if there is one.
func ParseRecordKey(key string) (edge.TxnID, bool) {
	hex, ok := strings.CutPrefix(key, keyTxnOpen)
	least, err := strconv.ParseUint(hex, 16, 64)
	return edge.TxnID{Least: least}, ok && err == nil
}

// RebuildRecord returns a replacement for the corrupt record of a transaction. Without a record, its
// entries would be delivered as if it had committed. scan must visit all entries, topic by topic.
func RebuildRecord(
	id edge.TxnID, scan func(visit func(edge.TopicName, edge.Position, *edge.EntryMetadata)) error,
) ([]byte, error) {
	r := record{State: Aborting}
	var last edge.TopicName
	err := scan(func(topic edge.TopicName, p edge.Position, m *edge.EntryMetadata) {
		if !m.InTxn || m.Txn != id {
			return
		}

		if topic != last {
			last = topic
			r.Topics = append(r.Topics, topicRecord{topic.String(), p.Ledger, p.Entry - 1})
		}

		if m.Marker == MarkerCommit {
			r.State = Committing
		}
	})
	if err != nil {
		return nil, err
	}

	return json.Marshal(r)
}
