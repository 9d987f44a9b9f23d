package boltstore

import (
	"bytes"
	"fmt"
	"slices"

	"go.etcd.io/bbolt"

	"wayside/edge"
)

// valueOp sets or removes a small value of the broker.
type valueOp struct {
	key   string
	value []byte
	done  func(error)
}

// PutValue implements edge.KV.
func (s *Store) PutValue(key string, value []byte, done func(error)) {
	s.queue.put(&valueOp{key, slices.Clone(value), done})
}

func (op *valueOp) log() *topicLog   { return nil }
func (op *valueOp) size() int        { return len(op.value) }
func (op *valueOp) finish(err error) { callDone(op.done, err) }

func (op *valueOp) prepare(g *commitBatch) error {
	if op.key == "" || len(op.key) > edge.MaxValueKey || len(op.value) > edge.MaxValue {
		return fmt.Errorf("value %.40q of %d bytes: %w", op.key, len(op.value), edge.ErrBadRequest)
	}
	g.needsCommit = true
	return nil
}

// maxInlineValue is the largest value that lies beside others: a leaf is written as a
// whole when one of its values changes.
const maxInlineValue = 1 << 10

// The first byte of a stored value says whether it follows or lies in the bucket of
// large ones.
const (
	valueInline = iota
	valueLarge
)

func (op *valueOp) apply(g *commitBatch) error {
	g.changed = true
	key := []byte(op.key)
	large := g.tx.Bucket(bucketCatalogLarge)
	if large.Bucket(key) != nil {
		if err := large.DeleteBucket(key); err != nil {
			return err
		}
	}
	switch {
	case op.value == nil:
		return putCatalogValue(g.tx, key, nil)
	case len(op.value) <= maxInlineValue:
		return putCatalogValue(g.tx, key, appendCRC(append([]byte{valueInline}, op.value...)))
	}
	b, err := ensureBucket(large, key)
	if err != nil {
		return err
	}
	if err := putValue(b, keyValue, keyCRC(0, key, appendCRC(slices.Clone(op.value)))); err != nil {
		return err
	}
	return putCatalogValue(g.tx, key, appendCRC([]byte{valueLarge}))
}

// readCatalogValue returns a copy of the catalog value that is stored under key as v. If v is corrupt it
// reads the mirror, because a full disk may have prevented the repair.
func readCatalogValue[B bucketReader[B]](root B, key, v []byte) ([]byte, error) {
	raw, err := checkCRC(unkeyCRC(0, key, v))
	if err != nil {
		raw, err = checkCRC(unkeyCRC(0, key, getValue(root.Bucket(bucketCatalogMirror), key)))
	}
	if err != nil || len(raw) == 0 {
		return nil, edge.ErrCorrupt
	}
	if raw[0] == valueLarge {
		return checkCRC(unkeyCRC(0, key, getValue(lookupBucket(root, bucketCatalogLarge, key), keyValue)))
	}
	return raw[1:], nil
}

// scanBytes bounds what one read transaction of a scan collects.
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
		err := s.table.viewMain(func(tx *bbolt.Tx) error {
			piece, damaged, more = piece[:0], nil, false
			size := 0
			c := tx.Bucket(bucketCatalog).Cursor()
			for k, v := c.Seek(from); bytes.HasPrefix(k, []byte(prefix)) && k != nil; k, v = c.Next() {
				if more = size > scanBytes; more {
					return nil
				}
				from = append(append(from[:0:0], k...), 0)
				value, err := readCatalogValue(rootBucket(tx), k, v)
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
			s.logger().Error("a value is damaged and lost", "key", key)
		}
		for _, p := range piece {
			if !visit(p.key, p.value) {
				return nil
			}
		}
	}
	return nil
}
