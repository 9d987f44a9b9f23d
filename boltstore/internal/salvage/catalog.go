package salvage

import (
	"bytes"
	"iter"

	"go.etcd.io/bbolt"

	"wayside/boltstore/internal/format"
)

// CatalogFixes returns the encoded value that both buckets should have for each key on which they
// differ, or nil for a key that should be deleted.
func CatalogFixes(values, mirror *bbolt.Bucket) map[string][]byte {
	fixes := map[string][]byte{}
	corrupt := map[string]string{} // keys by encoded value
	for k, v := range pairs(values) {
		switch other := mirror.Get(k); {
		case !format.CatalogValueIntact(k, v) && format.CatalogValueIntact(k, other):
			fixes[string(k)] = other
		case !format.CatalogValueIntact(k, v):
			corrupt[string(v)] = string(k)
		case !bytes.Equal(v, other):
			fixes[string(k)] = v
		}
	}

	for k, v := range pairs(mirror) {
		// Unless it shows corruption, the primary bucket is authoritative.
		if values.Get(k) == nil {
			fixes[string(k)] = nil
		}

		if !format.CatalogValueIntact(k, v) || len(corrupt) == 0 {
			continue
		}

		if values.Get(k) == nil {
			fixes[string(k)] = v
		}

		if wrongKey, ok := corrupt[string(v)]; ok { // only the key is corrupt
			fixes[wrongKey] = nil
		}
	}

	return fixes
}

// pairs iterates over the keys and values of b, without its nested buckets.
func pairs(b *bbolt.Bucket) iter.Seq2[[]byte, []byte] {
	return func(yield func(k, v []byte) bool) {
		c := b.Cursor()
		for k, v := c.First(); k != nil; k, v = c.Next() {
			if v != nil && !yield(k, v) {
				return
			}
		}
	}
}
