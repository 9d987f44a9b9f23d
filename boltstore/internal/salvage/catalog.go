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

// RestoreLargeValues rewrites the large catalog values of which only the second copy is intact, and returns their keys.
func RestoreLargeValues(tx *bbolt.Tx) (keys []string, err error) {
	root := format.RootBucket(tx)
	values := tx.Bucket(format.BucketCatalog)
	restorable := map[string][]byte{}

	err = format.ForEach(tx.Bucket(format.BucketCatalogLargeMirror), func(k, _ []byte) {
		if value := format.RestorableLargeValue(root, k, values.Get(k)); value != nil {
			restorable[string(k)] = value
		}
	})
	if err != nil {
		return nil, err
	}

	for key, value := range restorable {
		if err := format.WriteCatalogValue(tx, []byte(key), value); err != nil {
			return nil, err
		}

		keys = append(keys, key)
	}

	return keys, nil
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
