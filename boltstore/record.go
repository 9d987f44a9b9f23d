package boltstore

import (
	"encoding/binary"
	"fmt"

	"go.etcd.io/bbolt"

	"wayside/edge"
)

// topicMeta is the durable summary of a topic, written with each commit that touches
// it and kept in memory for every topic.
type topicMeta struct {
	incarnation   uint64
	open          ledgerMeta    // the open ledger; it and the sums in it outlive all entries
	trimmedTotals totals        // before the first entry that is stored
	lastTrimmed   edge.Position // last position that was trimmed; the zero value if none
	flushedTo     edge.Position // entries before it lie in the files, the others in the journal

	closedLedgers int           // ledgers beside the open one
	lastClosed    edge.Position // last entry of these
	cursors       int
	producers     int
	slowest       edge.Position // least mark-delete, meaningless without cursors
	backlogBytes  int64
	lastAppend    int64 // ms since 1970
}

// totals count what was stored before a point in the life of a birth id.
type totals struct{ entries, messages, bytes int64 }

// ledgerMeta is a ledger with what the store alone knows of it.
type ledgerMeta struct {
	info edge.LedgerInfo
	location
}

type location struct {
	file           uint64 // number of the file that holds its entries
	maxPublishTime int64  // latest publish time in it
}

const topicMetaVersion = 2

// totalsBefore returns the sums up to the ledger's first entry.
func (p *ledgerMeta) totalsBefore() totals {
	return totals{p.info.EntriesBefore, p.info.MessagesBefore, p.info.BytesBefore}
}

// totalsAfter is the sums behind a ledger.
func (p *ledgerMeta) totalsAfter() totals {
	return totals{
		p.info.EntriesBefore + p.info.Entries(),
		p.info.MessagesBefore + p.info.Messages,
		p.info.BytesBefore + p.info.Bytes,
	}
}

// next is the ledger that comes behind a closed one.
func (p *ledgerMeta) next(id, created int64) ledgerMeta {
	b := p.totalsAfter()
	return ledgerMeta{
		info: edge.LedgerInfo{
			Ledger: id, Last: -1, Created: created,
			EntriesBefore: b.entries, MessagesBefore: b.messages, BytesBefore: b.bytes,
		},
	}
}

// stored counts what is stored now.
func (r *topicMeta) stored() (entries, bytes int64) {
	end := r.open.totalsAfter()
	return end.entries - r.trimmedTotals.entries, end.bytes - r.trimmedTotals.bytes
}

func (r *topicMeta) encode(name edge.TopicName) []byte {
	b := appendTopicName(append(make([]byte, 0, 192), topicMetaVersion), name)
	b = binary.LittleEndian.AppendUint64(b, r.incarnation)
	b = appendLedgerMeta(b, &r.open)
	for _, v := range []int64{
		r.trimmedTotals.entries, r.trimmedTotals.messages, r.trimmedTotals.bytes, r.lastTrimmed.Ledger, r.lastTrimmed.Entry,
		int64(r.closedLedgers), r.lastClosed.Ledger, r.lastClosed.Entry, int64(r.cursors), int64(r.producers), r.slowest.Ledger, r.slowest.Entry, r.backlogBytes, r.lastAppend, r.flushedTo.Ledger, r.flushedTo.Entry,
	} {
		b = binary.AppendVarint(b, v)
	}
	return appendCRC(b)
}

func decodeTopicMeta(v []byte) (edge.TopicName, topicMeta, error) {
	b, err := checkCRC(v)
	if err != nil || len(b) == 0 || b[0] != topicMetaVersion {
		return edge.TopicName{}, topicMeta{}, fmt.Errorf("topic record: %w", edge.ErrCorrupt)
	}
	d := decoder{b: b[1:]}
	name := d.topicName()
	r := topicMeta{incarnation: d.uint64(), open: d.ledgerMeta()}
	r.trimmedTotals = totals{d.varint(), d.varint(), d.varint()}
	r.lastTrimmed = edge.Position{Ledger: d.varint(), Entry: d.varint()}
	r.closedLedgers, r.lastClosed = int(d.varint()), edge.Position{Ledger: d.varint(), Entry: d.varint()}
	r.cursors, r.producers = int(d.varint()), int(d.varint())
	r.slowest = edge.Position{Ledger: d.varint(), Entry: d.varint()}
	r.backlogBytes, r.lastAppend = d.varint(), d.varint()
	r.flushedTo = d.position()
	if err := d.err(); err != nil {
		return edge.TopicName{}, topicMeta{}, fmt.Errorf("topic record: %w", err)
	}
	return name, r, nil
}

func appendTopicName(b []byte, name edge.TopicName) []byte {
	for _, part := range []string{name.Domain, name.Tenant, name.Namespace, name.Local} {
		b = appendBytes(b, part)
	}
	return b
}

func (d *decoder) topicName() edge.TopicName {
	return edge.TopicName{
		Domain: string(d.bytes()), Tenant: string(d.bytes()), Namespace: string(d.bytes()), Local: string(d.bytes()),
	}
}

func appendLedgerMeta(b []byte, p *ledgerMeta) []byte {
	for _, v := range []int64{
		p.info.Ledger, p.info.First, p.info.Last, p.info.EntriesBefore, p.info.MessagesBefore, p.info.BytesBefore,
		p.info.Messages, p.info.Bytes, p.info.Created, p.info.LastTime, p.maxPublishTime, int64(p.file),
	} {
		b = binary.AppendVarint(b, v)
	}
	return b
}

func (d *decoder) ledgerMeta() ledgerMeta {
	p := ledgerMeta{info: edge.LedgerInfo{
		Ledger: d.varint(), First: d.varint(), Last: d.varint(),
		EntriesBefore: d.varint(), MessagesBefore: d.varint(), BytesBefore: d.varint(),
		Messages: d.varint(), Bytes: d.varint(), Created: d.varint(), LastTime: d.varint(),
	}}
	p.location = location{maxPublishTime: d.varint(), file: uint64(d.varint())}
	return p
}

// encode writes a closed ledger's place.
func (p *ledgerMeta) encode() []byte { return appendCRC(appendLedgerMeta(make([]byte, 0, 64), p)) }

func decodeLedgerMeta(v []byte) (ledgerMeta, error) {
	b, err := checkCRC(v)
	if err != nil {
		return ledgerMeta{}, fmt.Errorf("ledger: %w", err)
	}
	d := decoder{b: b}
	p := d.ledgerMeta()
	if err := d.err(); err != nil {
		return ledgerMeta{}, fmt.Errorf("ledger: %w", err)
	}
	return p, nil
}

// readLedgers reads the closed ledgers from the bucket of a topic. It leaves out those whose
// metadata is corrupt, and returns their number.
func readLedgers[B bucketReader[B]](b B, topic uint64) (list []ledgerMeta, corrupt int, err error) {
	err = forEach(lookupBucket(b, bucketLedgers), func(k, v []byte) {
		if _, ok := parseNumberKey(k); !ok {
			return
		}
		if p, err := decodeLedgerMeta(unkeyCRC(topic, k, v)); err == nil {
			list = append(list, p)
		} else {
			corrupt++
		}
	})
	return list, corrupt, err
}

// putLedger writes the metadata of a closed ledger into the bucket of a topic.
func putLedger(b *bbolt.Bucket, topic uint64, p *ledgerMeta) error {
	ledgers, err := ensureBucket(b, bucketLedgers)
	if err != nil {
		return err
	}
	return putKeyed(ledgers, topic, ledgerKey(p.info.Ledger), p.encode())
}
