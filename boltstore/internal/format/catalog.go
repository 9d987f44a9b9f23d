package format

import (
	"go.etcd.io/bbolt"

	"wayside/edge"
)

// MaxInlineValue is the largest value that lies beside others: a leaf is written as a
// whole when one of its values changes.
const MaxInlineValue = 1 << 10

// The first byte of a stored value says whether it follows or lies in the bucket of
// large ones.
const (
	ValueInline = iota
	ValueLarge
)

// ReadCatalogValue returns a copy of the catalog value that is stored under key as v. If v is corrupt it
// reads the mirror, because a full disk may have prevented the repair.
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

// The mirror bucket holds a second copy of the values bucket. A single page of values can
// hold all namespaces, partition counts, policies and open transactions, and the loss of
// these would make intact messages unreachable or delete them.

// PutCatalogValue writes a sealed value and its copy, or deletes both if sealed is nil.
func PutCatalogValue(tx *bbolt.Tx, key, sealed []byte) error {
	mirror, err := EnsureBucket(RootBucket(tx), BucketCatalogMirror)
	if err != nil {
		return err
	}
	for _, b := range []*bbolt.Bucket{tx.Bucket(BucketCatalog), mirror} {
		if sealed == nil {
			err = DeleteKey(b, key)
		} else {
			err = PutKeyed(b, 0, key, sealed)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

func CatalogValueIntact(key, stored []byte) bool {
	_, err := CheckCRC(UnkeyCRC(0, key, stored))
	return err == nil
}
