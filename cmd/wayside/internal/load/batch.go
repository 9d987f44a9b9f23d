package load

import (
	"encoding/binary"

	"github.com/jackc/pgx/v5/pgtype"
)

// maxBatchRows is the number of rows at which a batch is committed.
const maxBatchRows = 2000

// batch holds the rows of one transaction. The readings are kept by column, as the parameters of insertReadings.
type batch struct {
	id, hash, edge, lineage, index, time, key, payload, unverifiedTime, repaired array

	input, isRestored array
	inputs            map[string]bool // of results

	lastIndexes  map[string]int64 // by lineage, including what addReading has discarded
	hasDiscarded bool

	readings int
	gaps     []gapRow
	bytes    int
}

func (b *batch) isFull(maxBytes int) bool {
	return b.readings+len(b.gaps) >= maxBatchRows || b.bytes >= maxBytes
}

func (b *batch) addGap(row gapRow) {
	b.gaps = append(b.gaps, row)
	b.bytes += len(row.record)
}

// addReading copies row, unless that is a restored window whose result the batch has already.
func (b *batch) addReading(row *readingRow) {
	const postgresEpoch = 946_684_800_000 // the start of the year 2000, in Unix ms

	if b.inputs == nil {
		b.inputs = map[string]bool{}
		b.lastIndexes = map[string]int64{}
	}

	if row.lineage != nil {
		b.lastIndexes[*row.lineage] = row.index
	}

	if row.isResult {
		if row.isRestored && b.inputs[*row.input] {
			b.hasDiscarded = true
			return
		}

		b.inputs[*row.input] = true
	}

	b.input.addText(row.input)
	b.isRestored.addBool(row.isRestored)
	b.unverifiedTime.addBool(row.unverifiedTime)
	b.id.addText(&row.id)
	b.hash.add(row.hash[:])
	b.edge.addText(row.edge)
	b.lineage.addText(row.lineage)
	b.time.addInt((row.time - postgresEpoch) * 1000)
	b.key.addText(&row.key)
	b.payload.add(row.payload)

	if row.lineage == nil {
		b.index.addNull()
	} else {
		b.index.addInt(row.index)
	}

	if row.repaired == nil {
		b.repaired.addNull()
	} else {
		b.repaired.add(row.repaired)
	}

	b.readings++
	b.bytes += len(row.id) + len(row.key) + len(row.payload) + len(row.repaired)
	for _, name := range []*string{row.edge, row.lineage, row.input} {
		if name != nil {
			b.bytes += len(*name)
		}
	}
}

// insertReadings discards a repeat of an ID or of an input. The result of a restored window is a repeat even if its
// payload differs. If it comes first, its input keeps the suffix, and the result of the original replaces it.
// Only the input of a result has a colon.
const insertReadings = `
WITH originals AS (
  SELECT input FROM unnest($11::text[], $12::boolean[]) AS batch (input, is_restored)
  WHERE input LIKE '%:%' AND NOT is_restored
), replaced AS (
  DELETE FROM readings WHERE input = ANY (ARRAY(SELECT input || ':restored' FROM originals))
)
INSERT INTO readings (id, hash, edge, lineage, idx, time, key, payload, unverified_time, repaired, input)
SELECT id, hash, edge, lineage, idx, time, key, payload, unverified_time,
  CASE WHEN repaired IS NOT NULL THEN jsonb_or_null(repaired) END,
  CASE WHEN is_restored THEN input || ':restored' ELSE input END
FROM unnest($1::text[], $2::bytea[], $3::text[], $4::text[], $5::bigint[], $6::timestamptz[], $7::text[], $8::bytea[],
  $9::boolean[], $10::bytea[], $11::text[], $12::boolean[])
  AS batch (id, hash, edge, lineage, idx, time, key, payload, unverified_time, repaired, input, is_restored)
WHERE NOT is_restored OR (input NOT IN (SELECT input FROM originals)
  AND (SELECT true FROM readings WHERE input IN (batch.input, batch.input || ':restored') LIMIT 1) IS NULL)
ON CONFLICT DO NOTHING`

// parameters returns those of insertReadings, in the binary format. The batch must have a reading.
func (b *batch) parameters() [][]byte {
	n := b.readings

	return [][]byte{
		b.id.finish(pgtype.TextOID, n), b.hash.finish(pgtype.ByteaOID, n), b.edge.finish(pgtype.TextOID, n),
		b.lineage.finish(pgtype.TextOID, n), b.index.finish(pgtype.Int8OID, n), b.time.finish(pgtype.TimestamptzOID, n),
		b.key.finish(pgtype.TextOID, n), b.payload.finish(pgtype.ByteaOID, n),
		b.unverifiedTime.finish(pgtype.BoolOID, n), b.repaired.finish(pgtype.ByteaOID, n),
		b.input.finish(pgtype.TextOID, n), b.isRestored.finish(pgtype.BoolOID, n),
	}
}

// array is a one-dimensional array in PostgreSQL's binary format: a header, and then each element after its length.
type array []byte

const arrayHeaderSize = 20

func (a *array) addLength(n int32) {
	if *a == nil {
		*a = make(array, arrayHeaderSize)
	}

	*a = binary.BigEndian.AppendUint32(*a, uint32(n))
}

func (a *array) addNull() { a.addLength(-1) }

func (a *array) add(value []byte) {
	a.addLength(int32(len(value)))
	*a = append(*a, value...)
}

func (a *array) addBool(value bool) {
	if value {
		a.add([]byte{1})
	} else {
		a.add([]byte{0})
	}
}

func (a *array) addInt(value int64) {
	a.addLength(8)
	*a = binary.BigEndian.AppendUint64(*a, uint64(value))
}

// addText adds NULL for nil.
func (a *array) addText(value *string) {
	if value == nil {
		a.addNull()
		return
	}

	a.addLength(int32(len(*value)))
	*a = append(*a, *value...)
}

// finish fills in the header: the dimensions, whether NULL can occur, the element type, the length and the first index.
func (a *array) finish(elementType uint32, length int) []byte {
	for i, field := range []uint32{1, 1, elementType, uint32(length), 1} {
		binary.BigEndian.PutUint32((*a)[4*i:], field)
	}

	return *a
}
