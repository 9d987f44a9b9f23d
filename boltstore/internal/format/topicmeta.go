package format

import (
	"encoding/binary"
	"fmt"

	"go.etcd.io/bbolt"

	"wayside/edge"
	"wayside/edge/varint"
)

// TopicMeta is the durable summary of a topic. The store keeps it in memory for every topic.
type TopicMeta struct {
	Incarnation   uint64
	Open          LedgerMeta    // the open ledger; its totals remain when all entries are trimmed
	TrimmedTotals Totals        // totals before the first stored entry
	Skipped       Totals        // sum of Location.Skipped over the closed ledgers
	LastTrimmed   edge.Position // last position that was trimmed; the zero value if none
	FlushedTo     edge.Position // entries before it are in data files, the others in the journal

	ClosedLedgers int           // number of closed ledgers
	LastClosed    edge.Position // last entry of the closed ledgers
	Cursors       int
	Producers     int
	edge.Backlog  // undefined without cursors
	BacklogBytes  int64
	LastAppend    int64 // Unix milliseconds
}

// Totals are the cumulative counts of a topic incarnation up to some position.
type Totals struct{ Entries, Messages, Bytes int64 }

// Plus returns the sum of t and other.
func (t Totals) Plus(other Totals) Totals {
	return Totals{t.Entries + other.Entries, t.Messages + other.Messages, t.Bytes + other.Bytes}
}

// Minus returns the difference of t and other.
func (t Totals) Minus(other Totals) Totals {
	return t.Plus(Totals{-other.Entries, -other.Messages, -other.Bytes})
}

func appendTotals(b []byte, t Totals) []byte {
	return binary.AppendVarint(binary.AppendVarint(binary.AppendVarint(b, t.Entries), t.Messages), t.Bytes)
}

func (d *decoder) totals() Totals { return Totals{d.Int(), d.Int(), d.Int()} }

// LedgerMeta is the stored metadata of a ledger.
type LedgerMeta struct {
	Info edge.LedgerInfo
	Location
}

// Location holds the ledger metadata that the store needs to find entries.
type Location struct {
	File           uint64 // number of the file that holds the entries
	MaxPublishTime int64  // latest publish time of the entries
	Skipped        Totals // the totals of the ledgers that were trimmed between this one and the next
}

// NoFile is the file number of a ledger that has no entries in any data file.
const NoFile = 0

const topicMetaVersion = 2

// TotalsBefore returns the topic's totals before the ledger's first entry.
func (lm *LedgerMeta) TotalsBefore() Totals {
	return Totals{lm.Info.EntriesBefore, lm.Info.MessagesBefore, lm.Info.BytesBefore}
}

// TotalsAfter returns the topic's totals before the next ledger.
func (lm *LedgerMeta) TotalsAfter() Totals {
	return Totals{
		lm.Info.EntriesBefore + lm.Info.Entries(),
		lm.Info.MessagesBefore + lm.Info.Messages,
		lm.Info.BytesBefore + lm.Info.Bytes,
	}.Plus(lm.Skipped)
}

// Next returns the metadata of an empty ledger that follows lm.
func (lm *LedgerMeta) Next(id, created int64) LedgerMeta {
	b := lm.TotalsAfter()

	return LedgerMeta{
		Info: edge.LedgerInfo{
			Ledger: id, Last: -1, Created: created,
			EntriesBefore: b.Entries, MessagesBefore: b.Messages, BytesBefore: b.Bytes,
		},
	}
}

// Stored returns the totals of the entries that have not been trimmed.
func (m *TopicMeta) Stored() Totals {
	return m.Open.TotalsAfter().Minus(m.TrimmedTotals).Minus(m.Skipped)
}

// Encode returns the encoded name and metadata of a topic, with a checksum.
func (m *TopicMeta) Encode(name edge.TopicName) []byte {
	b := appendTopicName(append(make([]byte, 0, 192), topicMetaVersion), name)
	b = binary.LittleEndian.AppendUint64(b, m.Incarnation)
	b = appendLedgerMeta(b, &m.Open)
	for _, v := range []int64{
		m.TrimmedTotals.Entries, m.TrimmedTotals.Messages, m.TrimmedTotals.Bytes,
		m.LastTrimmed.Ledger, m.LastTrimmed.Entry,
		int64(m.ClosedLedgers), m.LastClosed.Ledger, m.LastClosed.Entry, int64(m.Cursors), int64(m.Producers),
		m.Slowest.Ledger, m.Slowest.Entry, m.BacklogBytes, m.LastAppend, m.FlushedTo.Ledger, m.FlushedTo.Entry,
	} {
		b = binary.AppendVarint(b, v)
	}

	if len(m.Kept) > 0 || m.Skipped != (Totals{}) {
		b = appendTotals(b, m.Skipped)
	}

	for _, s := range m.Kept {
		b = appendPosition(appendPosition(b, s.After), s.UpTo)
	}

	return AppendCRC(b)
}

// DecodeTopicMeta is the inverse of TopicMeta.Encode.
func DecodeTopicMeta(v []byte) (edge.TopicName, TopicMeta, error) {
	b, err := CheckCRC(v)
	if err != nil || len(b) == 0 || b[0] != topicMetaVersion {
		return edge.TopicName{}, TopicMeta{}, fmt.Errorf("topic metadata: %w", edge.ErrCorrupt)
	}

	d := newDecoder(b[1:])
	name := d.topicName()
	m := TopicMeta{Incarnation: d.Fixed64(), Open: d.ledgerMeta()}
	m.TrimmedTotals = d.totals()
	m.LastTrimmed = edge.Position{Ledger: d.Int(), Entry: d.Int()}
	m.ClosedLedgers = int(d.Int())
	m.LastClosed = edge.Position{Ledger: d.Int(), Entry: d.Int()}
	m.Cursors = int(d.Int())
	m.Producers = int(d.Int())
	m.Slowest = edge.Position{Ledger: d.Int(), Entry: d.Int()}
	m.BacklogBytes = d.Int()
	m.LastAppend = d.Int()
	m.FlushedTo = d.position()
	if len(d.Rest) > 0 {
		m.Skipped = d.totals()
	}

	for len(d.Rest) > 0 && !d.Failed() {
		m.Add(d.position(), d.position())
	}

	if err := d.err(); err != nil {
		return edge.TopicName{}, TopicMeta{}, fmt.Errorf("topic metadata: %w", err)
	}

	return name, m, nil
}

func appendTopicName(b []byte, name edge.TopicName) []byte {
	for _, part := range []string{name.Domain, name.Tenant, name.Namespace, name.Local} {
		b = varint.AppendBytes(b, part)
	}

	return b
}

func (d *decoder) topicName() edge.TopicName {
	return edge.TopicName{
		Domain: string(d.bytes()), Tenant: string(d.bytes()), Namespace: string(d.bytes()), Local: string(d.bytes()),
	}
}

func appendLedgerMeta(b []byte, lm *LedgerMeta) []byte {
	for _, v := range []int64{
		lm.Info.Ledger, lm.Info.First, lm.Info.Last, lm.Info.EntriesBefore, lm.Info.MessagesBefore, lm.Info.BytesBefore,
		lm.Info.Messages, lm.Info.Bytes, lm.Info.Created, lm.Info.LastTime, lm.MaxPublishTime, int64(lm.File),
	} {
		b = binary.AppendVarint(b, v)
	}

	return b
}

func (d *decoder) ledgerMeta() LedgerMeta {
	lm := LedgerMeta{Info: edge.LedgerInfo{
		Ledger: d.Int(), First: d.Int(), Last: d.Int(),
		EntriesBefore: d.Int(), MessagesBefore: d.Int(), BytesBefore: d.Int(),
		Messages: d.Int(), Bytes: d.Int(), Created: d.Int(), LastTime: d.Int(),
	}}
	lm.Location = Location{MaxPublishTime: d.Int(), File: uint64(d.Int())}

	return lm
}

// encode returns the encoded metadata with a checksum.
func (lm *LedgerMeta) encode() []byte {
	b := appendLedgerMeta(make([]byte, 0, 64), lm)
	if lm.Skipped != (Totals{}) {
		b = appendTotals(b, lm.Skipped)
	}

	return AppendCRC(b)
}

func decodeLedgerMeta(v []byte) (LedgerMeta, error) {
	b, err := CheckCRC(v)
	if err != nil {
		return LedgerMeta{}, fmt.Errorf("ledger metadata: %w", err)
	}

	d := newDecoder(b)
	lm := d.ledgerMeta()
	if len(d.Rest) > 0 {
		lm.Skipped = d.totals()
	}

	if err := d.err(); err != nil {
		return LedgerMeta{}, fmt.Errorf("ledger metadata: %w", err)
	}

	return lm, nil
}

// ReadLedgers reads the closed ledgers from the bucket of a topic. It leaves out those whose
// metadata is corrupt, and returns their number.
func ReadLedgers[B BucketReader[B]](b B, topic uint64) (list []LedgerMeta, corrupt int, err error) {
	err = ForEach(LookupBucket(b, BucketLedgers), func(k, v []byte) {
		if _, ok := ParseNumberKey(k); !ok {
			return
		}

		if lm, err := decodeLedgerMeta(UnkeyCRC(topic, k, v)); err == nil {
			list = append(list, lm)
		} else {
			corrupt++
		}
	})

	return list, corrupt, err
}

// PutLedger writes the metadata of a closed ledger into the bucket of a topic.
func PutLedger(b *bbolt.Bucket, topic uint64, lm *LedgerMeta) error {
	ledgers, err := EnsureBucket(b, BucketLedgers)
	if err != nil {
		return err
	}

	return PutKeyed(ledgers, topic, LedgerKey(lm.Info.Ledger), lm.encode())
}

// IncarnationID returns the incarnation ID in hexadecimal.
func (m *TopicMeta) IncarnationID() string { return fmt.Sprintf("%016x", m.Incarnation) }

// End returns the position of the last entry or, if there is none, the position before the next
// entry.
func (m *TopicMeta) End() edge.Position {
	if m.Open.Info.Entries() > 0 || m.ClosedLedgers == 0 {
		return m.Open.Info.End()
	}

	return m.LastClosed
}

// PutTopicMeta writes the metadata of topic n and its copy. The topic's bucket must exist.
func PutTopicMeta(tx *bbolt.Tx, n uint64, value []byte) error {
	topic := TopicBucket(tx, n)
	if topic == nil {
		return fmt.Errorf("topic %d has no bucket: %w", n, edge.ErrCorrupt)
	}

	if err := PutKeyed(topic, n, KeyTopicMeta, value); err != nil {
		return err
	}

	b := tx.Bucket(BucketTopicMeta)
	b.FillPercent = topicMetaFill

	return PutValue(b, NumberKey(n), value)
}

// topicMetaFill is a fill percentage that lets values grow without splitting their page.
const topicMetaFill = 0.9

// ReadTopicMetaCopy reads the copy of the topic metadata from the bucket of topic n, which may be
// nil.
func ReadTopicMetaCopy(b *bbolt.Bucket, n uint64) (edge.TopicName, TopicMeta, error) {
	if b == nil {
		return edge.TopicName{}, TopicMeta{}, edge.ErrCorrupt
	}

	return DecodeTopicMeta(UnkeyCRC(n, KeyTopicMeta, b.Get(KeyTopicMeta)))
}

// LostProperties replaces properties that recovery has lost. It is too short to have a checksum.
const LostProperties = "\x00"

// ReadProperties returns the properties in the bucket of a topic, or nil if there are none. It
// finds them under a corrupt key too.
func ReadProperties[B BucketReader[B]](b B, topic uint64) ([]byte, error) {
	var value []byte
	found := false
	err := ForEach(LookupBucket(b, BucketProperties), func(_, v []byte) {
		if !found {
			value = v
			found = true
		}
	})
	if !found {
		return nil, err
	}

	return CheckCRC(UnkeyCRC(topic, KeyValue, value))
}

// Amount is a number of entries and of the messages in them.
type Amount struct{ Entries, Messages int64 }

// GetAmount reads an amount from a topic's bucket. It returns zero if the amount is missing or
// corrupt.
func GetAmount(b *bbolt.Bucket, topic uint64, key []byte) Amount {
	v, err := CheckCRC(UnkeyCRC(topic, key, GetValue(b.Bucket(BucketLedgers), key)))
	if err != nil {
		return Amount{}
	}

	d := newDecoder(v)

	return Amount{d.Int(), d.Int()}
}

// PutAmount writes an amount into a topic's bucket.
func PutAmount(b *bbolt.Bucket, topic uint64, key []byte, a Amount) error {
	ledgers, err := EnsureBucket(b, BucketLedgers)
	if err != nil {
		return err
	}

	return PutKeyed(ledgers, topic, key,
		AppendCRC(binary.AppendVarint(binary.AppendVarint(nil, a.Entries), a.Messages)))
}

// Plus returns a + b.
func (a Amount) Plus(b Amount) Amount { return Amount{a.Entries + b.Entries, a.Messages + b.Messages} }

// Minus returns a - b.
func (a Amount) Minus(b Amount) Amount { return Amount{a.Entries - b.Entries, a.Messages - b.Messages} }

// AddReclaimed records the deletion of acknowledged blocks, so that an audit does not report them
// as lost.
func AddReclaimed(b *bbolt.Bucket, topic uint64, id int64, more Amount) error {
	if more == (Amount{}) {
		return nil
	}

	return PutAmount(b, topic, ReclaimedKey(id), GetAmount(b, topic, ReclaimedKey(id)).Plus(more))
}
