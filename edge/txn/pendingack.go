package txn

import (
	"encoding/json"
	"fmt"
	"math/bits"
	"slices"

	"wayside/edge"
	"wayside/edge/internal/cursor"
	"wayside/edge/internal/rangeset"
)

// PendingAcks holds the acknowledgements of open transactions on a subscription. Until its
// transaction ends, such a message is neither delivered nor acknowledged in the cursor. No message
// is in two transactions. The zero value is empty. The subscription's lock guards it.
type PendingAcks struct {
	sets                    map[edge.TxnID]*AckSet
	whole                   rangeset.Set               // entries that a transaction holds entirely
	batches                 map[edge.Position][]uint64 // the messages of partly held batches that no transaction holds
	words                   int                        // total length of the values of batches
	numAckSets, ackSetWords int                        // number and total length of the ack sets of all transactions
	keyHashes               map[edge.Position]uint16   // key hashes of held entries; Key_Shared only
}

// AckSet holds the acknowledgements of one transaction.
type AckSet struct {
	Whole      rangeset.Set
	Batches    map[edge.Position][]uint64 // the messages of partly held batches that it does not hold
	Cumulative *edge.AckID                // its cumulative acknowledgement, or nil

	Key     string        // store key
	Writing bool          // a write is in progress
	Waiters []func(error) // callbacks for the next write
}

// Of returns the acknowledgements of a transaction, creating an empty set if necessary.
func (a *PendingAcks) Of(id edge.TxnID) *AckSet {
	set := a.sets[id]
	if set == nil {
		if a.sets == nil {
			a.sets = map[edge.TxnID]*AckSet{}
		}

		set = &AckSet{}
		a.sets[id] = set
	}

	return set
}

// Full reports whether the subscription has reached its limit of pending acknowledgements.
func (a *PendingAcks) Full() bool { return a.whole.NumRanges()+len(a.batches)+a.words >= maxTxnAcks }

// Unacked removes the messages that transactions hold from an entry's ack set, where nil means all
// messages. none reports that no message remains. a may be nil.
func (a *PendingAcks) Unacked(p edge.Position, ackSet []uint64) (left []uint64, none bool) {
	if a == nil {
		return ackSet, false
	}

	if a.whole.Contains(p) {
		return nil, true
	}

	part, ok := a.batches[p]
	if !ok {
		return ackSet, false
	}

	left = cursor.IntersectAckSets(ackSet, part)

	return left, len(left) == 0
}

// Add records a transaction's acknowledgement of an entry, except for the messages in ackSet.
func (a *PendingAcks) Add(id edge.TxnID, p edge.Position, ackSet []uint64) {
	set := a.Of(id)
	ackSet = cursor.TrimAckSet(ackSet)
	if len(ackSet) > 0 {
		ackSet = cursor.IntersectAckSets(set.Batches[p], ackSet)
	}

	a.count(set.Batches[p], -1)
	a.count(ackSet, 1)
	if len(ackSet) == 0 {
		delete(set.Batches, p)
		set.Whole.Add(p)
		a.whole.Add(p)
		a.setBatch(p, nil)

		return
	}

	if set.Batches == nil {
		set.Batches = map[edge.Position][]uint64{}
	}

	set.Batches[p] = ackSet
	a.setBatch(p, cursor.IntersectAckSets(a.batches[p], ackSet))
}

// count adds an ack set to the totals, or with sign -1 subtracts it.
func (a *PendingAcks) count(words []uint64, sign int) {
	if len(words) > 0 {
		a.numAckSets += sign
		a.ackSetWords += sign * len(words)
	}
}

// SetCumulative replaces a transaction's cumulative acknowledgement.
func (a *PendingAcks) SetCumulative(set *AckSet, upTo *edge.AckID) {
	if set.Cumulative != nil {
		a.count(set.Cumulative.AckSet, -1)
	}

	set.Cumulative = upTo
	a.count(upTo.AckSet, 1)
}

// setBatch sets a.batches[p], or deletes it if words is nil.
func (a *PendingAcks) setBatch(p edge.Position, words []uint64) {
	a.words -= len(a.batches[p])
	if words == nil {
		delete(a.batches, p)
		return
	}

	if a.batches == nil {
		a.batches = map[edge.Position][]uint64{}
	}

	a.batches[p] = words
	a.words += len(words)
}

// Remove removes and returns the acknowledgements of a transaction, or nil if it has none. a may be
// nil.
func (a *PendingAcks) Remove(id edge.TxnID) *AckSet {
	if a == nil || a.sets[id] == nil {
		return nil
	}

	set := a.sets[id]
	delete(a.sets, id)

	for rng := range set.Whole.From(edge.Position{}) {
		a.whole.RemoveRange(rng.Range())
	}

	for p, ackSet := range set.Batches {
		a.count(ackSet, -1)
		a.setBatch(p, a.mergeBatches(p))
	}

	if set.Cumulative != nil {
		a.count(set.Cumulative.AckSet, -1)
	}

	if len(a.sets) == 0 {
		// frees their buckets
		a.sets = nil
		a.batches = nil
	}

	return set
}

// mergeBatches returns the messages of a batch that no remaining transaction holds, or nil if none
// holds any.
func (a *PendingAcks) mergeBatches(p edge.Position) (words []uint64) {
	for _, set := range a.sets {
		if part, ok := set.Batches[p]; ok {
			words = cursor.IntersectAckSets(words, part)
			if words == nil {
				words = []uint64{}
			}
		}
	}

	return words
}

// CheckAck returns an error wrapping edge.ErrTxnConflict if ack covers a message that is already
// acknowledged or is held by any transaction, including this one. A client that omits the batch
// size, such as the Go client, repeats its earlier acknowledgements of the batch; those do not
// conflict. a may be nil.
func (a *PendingAcks) CheckAck(c *cursor.Cursor, id edge.TxnID, ack *edge.AckID) error {
	p := ack.Position
	ackSet := cursor.TrimAckSet(ack.AckSet)
	if c.Acked(p) || (len(ackSet) > 0 && overlap(c.AckSet(p), ackSet, ack.Size)) {
		return fmt.Errorf("%w: message %v is already acknowledged", edge.ErrTxnConflict, p)
	}

	if a == nil {
		return nil
	}

	held, ok := a.batches[p]
	switch {
	case a.whole.Contains(p):
	case !ok:
		return nil
	case len(ackSet) > 0 && overlap(held, ackSet, ack.Size):
	case len(ackSet) == 0 && (ack.Size > 0 || !a.heldOnlyBy(id, p)):
	default:
		return nil
	}

	return fmt.Errorf("%w: message %v is in pending ack status", edge.ErrTxnConflict, p)
}

// heldOnlyBy reports whether no other transaction holds messages of the batch at p.
func (a *PendingAcks) heldOnlyBy(id edge.TxnID, p edge.Position) bool {
	for other, set := range a.sets {
		if _, ok := set.Batches[p]; ok && other != id {
			return false
		}
	}

	return true
}

// overlap reports whether two ack sets acknowledge a common message. It returns false if old is nil
// or size is 0, meaning unknown.
func overlap(old, ackSet []uint64, size int) bool {
	if old == nil {
		return false
	}

	for i := range (size + 63) / 64 {
		out := ^word(old, i) &^ word(ackSet, i)
		if n := size - 64*i; n < 64 {
			out &= 1<<n - 1
		}

		if out != 0 {
			return true
		}
	}

	return false
}

func word(words []uint64, i int) uint64 {
	if i < len(words) {
		return words[i]
	}

	return 0
}

// Narrow returns ackSet changed so that it acknowledges only messages in left. A nil left means all
// messages.
func Narrow(ackSet, left []uint64) []uint64 {
	if left == nil {
		return ackSet
	}

	last := max(bitLen(ackSet), bitLen(left))
	out := make([]uint64, (last+63)/64)
	for i := range out {
		out[i] = word(ackSet, i) | ^word(left, i)
		if n := last - 64*i; n < 64 {
			out[i] &= 1<<n - 1
		}
	}

	return out
}

// bitLen returns the index of the highest set bit plus one.
func bitLen(words []uint64) int {
	words = cursor.TrimAckSet(words)
	if len(words) == 0 {
		return 0
	}

	return 64*(len(words)-1) + bits.Len64(words[len(words)-1])
}

// CheckCumulativeAck is like CheckAck for a cumulative acknowledgement. Only one transaction may
// have one, and it can only advance.
func (a *PendingAcks) CheckCumulativeAck(c *cursor.Cursor, id edge.TxnID, ack *edge.AckID) error {
	p := ack.Position
	if !c.MarkDelete().Less(p) {
		return fmt.Errorf("%w: position %v is already acknowledged", edge.ErrTxnConflict, p)
	}

	if a == nil {
		return nil
	}

	for other, set := range a.sets {
		if set.Cumulative != nil && (other != id || !acksLess(set.Cumulative, ack)) {
			return fmt.Errorf("%w: position %v is within range of position %v",
				edge.ErrTxnConflict, p, set.Cumulative.Position)
		}
	}

	return nil
}

// acksLess reports whether the cumulative acknowledgement p covers fewer messages than o.
func acksLess(p, o *edge.AckID) bool {
	if p.Position != o.Position {
		return p.Position.Less(o.Position)
	}

	return len(p.AckSet) > 0 && (len(o.AckSet) == 0 || cursor.AckSetLen(o.AckSet) < cursor.AckSetLen(p.AckSet))
}

// ackRecord is the stored form of an AckSet. It is JSON, so that later versions can add fields.
type ackRecord struct {
	Whole [][3]int64       `json:"whole,omitempty"` // ledger, first entry, last entry
	Parts []batchAckRecord `json:"parts,omitempty"`
	UpTo  *batchAckRecord  `json:"upTo,omitempty"`
}

type batchAckRecord struct {
	Ledger int64    `json:"l"`
	Entry  int64    `json:"e"`
	AckSet []uint64 `json:"r,omitempty"`
}

// Encode returns the stored form of s.
func (s *AckSet) Encode() []byte {
	var v ackRecord
	for rng := range s.Whole.From(edge.Position{}) {
		v.Whole = append(v.Whole, [3]int64{rng.Ledger, rng.First, rng.Last})
	}

	for p, ackSet := range s.Batches {
		v.Parts = append(v.Parts, batchAckRecord{p.Ledger, p.Entry, ackSet})
	}

	if s.Cumulative != nil {
		v.UpTo = &batchAckRecord{s.Cumulative.Position.Ledger, s.Cumulative.Position.Entry, s.Cumulative.AckSet}
	}

	raw, _ := json.Marshal(v)

	return raw
}

// Load restores a transaction's acknowledgements from the result of AckSet.Encode, stored under
// key.
func (a *PendingAcks) Load(id edge.TxnID, key string, raw []byte) error {
	var v ackRecord
	if err := json.Unmarshal(raw, &v); err != nil {
		return fmt.Errorf("decode acknowledgements of transaction %v: %w", id, err)
	}

	set := a.Of(id)
	set.Key = key
	for _, r := range v.Whole {
		rng := edge.EntryRange{Ledger: r[0], First: r[1], Last: r[2]}
		set.Whole.AddRange(rng)
		a.whole.AddRange(rng)
	}

	for _, p := range v.Parts {
		a.Add(id, edge.Position{Ledger: p.Ledger, Entry: p.Entry}, slices.Clone(p.AckSet))
	}

	if v.UpTo != nil {
		a.SetCumulative(set, &edge.AckID{
			Position: edge.Position{Ledger: v.UpTo.Ledger, Entry: v.UpTo.Entry},
			AckSet:   v.UpTo.AckSet,
		})
	}

	return nil
}

// Holds reports whether set is still the state of the transaction id.
func (a *PendingAcks) Holds(id edge.TxnID, set *AckSet) bool { return a.sets[id] == set }

// KeyHash returns the hash that SetKeyHash has recorded for an entry, or 0.
func (a *PendingAcks) KeyHash(p edge.Position) uint16 { return a.keyHashes[p] }

// AcksBytes estimates the memory that acks would take in a transaction.
func AcksBytes(acks []edge.AckID) int64 {
	n := int64(txnBytes)
	for i := range acks {
		if words := len(acks[i].AckSet); words > 0 {
			n += txnAckSetBytes + int64(words)*txnAckWordBytes
		} else {
			n += txnAckBytes
		}
	}

	return n
}

// Bytes estimates the memory of the acknowledgements in open transactions. a may be nil.
func (a *PendingAcks) Bytes() int64 {
	if a == nil || len(a.sets) == 0 {
		return 0
	}

	return int64(len(a.sets))*txnBytes + int64(a.whole.NumRanges()+len(a.keyHashes))*txnAckBytes +
		int64(a.numAckSets)*txnAckSetBytes + int64(a.ackSetWords)*txnAckWordBytes
}

// Sizes of acknowledgements in a transaction, in bytes. Each is kept for the transaction, for
// the subscription, and as JSON while it is saved.
const (
	txnAckBytes     = 150
	txnAckSetBytes  = 400
	txnAckWordBytes = 64
)

// SetKeyHash records the key hash of a held entry, for its redelivery after an abort.
func (a *PendingAcks) SetKeyHash(p edge.Position, keyHash uint16) {
	if a.keyHashes == nil {
		a.keyHashes = map[edge.Position]uint16{}
	}

	a.keyHashes[p] = keyHash
}

// DropKeyHashes drops the key hashes of entries that no transaction holds.
func (a *PendingAcks) DropKeyHashes() {
	for p := range a.keyHashes {
		if _, ok := a.batches[p]; !ok && !a.whole.Contains(p) {
			delete(a.keyHashes, p)
		}
	}

	if len(a.keyHashes) == 0 {
		a.keyHashes = nil
	}
}
