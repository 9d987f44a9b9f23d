package format

import (
	"go.etcd.io/bbolt"

	"wayside/edge"
)

// MaxInlineValue is the size of the largest catalog value that shares a leaf with others. bbolt
// rewrites a whole leaf when one of its values changes.
const MaxInlineValue = 1 << 10

// The first byte of a stored catalog value says whether the value follows or is in
// BucketCatalogLarge.
const (
	ValueInline = iota
	ValueLarge
)

// ReadCatalogValue returns a copy of the catalog value that is stored under key as v. If v is
// corrupt it reads the mirror, because a full disk may have prevented the repair.
func ReadCatalogValue[B BucketReader[B]](root B, key, v []byte) ([]byte, error) {
	raw, err := CheckCRC(UnkeyCRC(0, key, v))
	if err != nil {
		raw, err = CheckCRC(UnkeyCRC(0, key, GetValue(root.Bucket(BucketCatalogMirror), key)))
	}

	if err != nil || len(raw) == 0 {
		return nil, edge.ErrCorrupt
	}

	if raw[0] == ValueLarge {
		return CheckCRC(UnkeyCRC(0, key, GetValue(LookupBucket(root, BucketCatalogLarge, key), KeyValue)))
	}

	return raw[1:], nil
}

// The mirror bucket holds a second copy of the catalog. A single catalog page can hold all
// namespaces, partition counts, policies and open transactions. Losing these would make intact
// messages unreachable or delete them.

// PutCatalogValue writes a checksummed value and its copy, or deletes both if value is nil.
func PutCatalogValue(tx *bbolt.Tx, key, value []byte) error {
	mirror, err := EnsureBucket(RootBucket(tx), BucketCatalogMirror)
	if err != nil {
		return err
	}

	for _, b := range []*bbolt.Bucket{tx.Bucket(BucketCatalog), mirror} {
		if value == nil {
			err = DeleteKey(b, key)
		} else {
			err = PutKeyed(b, 0, key, value)
		}

		if err != nil {
			return err
		}
	}

	return nil
}

// CatalogValueIntact reports whether a stored catalog value has a valid checksum for key.
func CatalogValueIntact(key, stored []byte) bool {
	_, err := CheckCRC(UnkeyCRC(0, key, stored))
	return err == nil
}
