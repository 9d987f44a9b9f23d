package boltstore

import (
	"bytes"
	"fmt"
	"slices"

	"go.etcd.io/bbolt"

	"wayside/boltstore/internal/format"
	"wayside/edge"
)

// valueOp sets a catalog value, or deletes it if value is nil.
type valueOp struct {
	key   string
	value []byte
	done  func(error)
}

// PutValue implements edge.KV.
func (s *Store) PutValue(key string, value []byte, done func(error)) {
	s.queue.put(&valueOp{key, slices.Clone(value), done})
}

func (op *valueOp) log() *topicLog { return nil }

func (op *valueOp) size() int { return len(op.value) }

func (op *valueOp) finish(err error) { callDone(op.done, err) }

func (op *valueOp) prepare(g *commitBatch) error {
	if op.key == "" || len(op.key) > edge.MaxValueKey || len(op.value) > edge.MaxValue {
		return fmt.Errorf("value %.40q of %d bytes: %w", op.key, len(op.value), edge.ErrBadRequest)
	}
	g.needsCommit = true
	return nil
}

func (op *valueOp) apply(g *commitBatch) error {
	g.changed = true
	key := []byte(op.key)
	large := g.tx.Bucket(format.BucketCatalogLarge)
	if large.Bucket(key) != nil {
		if err := large.DeleteBucket(key); err != nil {
			return err
		}
	}
	switch {
	case op.value == nil:
		return format.PutCatalogValue(g.tx, key, nil)
	case len(op.value) <= format.MaxInlineValue:
		return format.PutCatalogValue(g.tx, key, format.AppendCRC(append([]byte{format.ValueInline}, op.value...)))
	}
	b, err := format.EnsureBucket(large, key)
	if err != nil {
		return err
	}
	if err := format.PutValue(b, format.KeyValue, format.KeyCRC(0, key, format.AppendCRC(slices.Clone(op.value)))); err != nil {
		return err
	}
	return format.PutCatalogValue(g.tx, key, format.AppendCRC([]byte{format.ValueLarge}))
}

// scanBytes limits the data that ScanValues collects in one read transaction.
const scanBytes = 256 << 10

// ScanValues implements edge.KV. It skips corrupt values, which Stats lists.
func (s *Store) ScanValues(prefix string, visit func(key string, value []byte) bool) error {
	type pair struct {
		key   string
		value []byte
	}
	from, more := []byte(prefix), true
	for more {
		var piece []pair
		var damaged []string
		err := s.table.ViewMain(func(tx *bbolt.Tx) error {
			piece, damaged, more = piece[:0], nil, false
			size := 0
			c := tx.Bucket(format.BucketCatalog).Cursor()
			for k, v := c.Seek(from); bytes.HasPrefix(k, []byte(prefix)) && k != nil; k, v = c.Next() {
				if more = size > scanBytes; more {
					return nil
				}
				from = append(append(from[:0:0], k...), 0)
				value, err := format.ReadCatalogValue(format.RootBucket(tx), k, v)
				if err != nil {
					damaged = append(damaged, string(k))
					continue
				}
				piece = append(piece, pair{string(k), value})
				size += len(k) + len(value)
			}
			return nil
		})
		if err != nil {
			return fmt.Errorf("scan values: %w", err)
		}
		for _, key := range damaged {
			s.loss.addMetadata("value " + key)
			s.logger().Error("catalog value is damaged and lost", "key", key)
		}
		for _, p := range piece {
			if !visit(p.key, p.value) {
				return nil
			}
		}
	}
	return nil
}
