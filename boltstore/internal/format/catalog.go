package format

import (
	"bytes"

	"go.etcd.io/bbolt"

	"wayside/edge"
)

// MaxInlineValue is the size of the largest catalog value that shares a leaf with others. bbolt
// rewrites a whole leaf when one of its values changes.
const MaxInlineValue = 1 << 10

// The first byte of a stored catalog value says whether the value follows or is in BucketCatalogLarge. If a large value
// has a copy in BucketCatalogLargeMirror, its checksum follows. That identifies a copy that a downgrade has left stale.
const (
	valueInline = iota
	valueLarge
)

// ReadCatalogValue returns a copy of the catalog value that is stored under key as v. If that is
// corrupt it reads the mirror, because a full disk may have prevented the repair.
func ReadCatalogValue[B BucketReader[B]](root B, key, v []byte) ([]byte, error) {
	value, _, err := readCatalogValue(root, key, v)
	return value, err
}

// RestorableLargeValue is like ReadCatalogValue, but returns nil unless only the mirror of a large value is intact.
func RestorableLargeValue[B BucketReader[B]](root B, key, v []byte) []byte {
	if value, needsRestore, _ := readCatalogValue(root, key, v); needsRestore {
		return value
	}

	return nil
}

func readCatalogValue[B BucketReader[B]](root B, key, v []byte) (value []byte, fromLargeMirror bool, err error) {
	raw, err := CheckCRC(UnkeyCRC(0, key, v))
	if err != nil {
		raw, err = CheckCRC(UnkeyCRC(0, key, GetValue(root.Bucket(BucketCatalogMirror), key)))
	}

	if err != nil || len(raw) == 0 {
		return nil, false, edge.ErrCorrupt
	}

	if raw[0] != valueLarge {
		return raw[1:], false, nil
	}

	value, err = CheckCRC(UnkeyCRC(0, key, GetValue(LookupBucket(root, BucketCatalogLarge, key), KeyValue)))
	if checksum := raw[1:]; err != nil && len(checksum) > 0 {
		stored := GetValue(LookupBucket(root, BucketCatalogLargeMirror, key), KeyValue)
		if bytes.HasSuffix(stored, checksum) {
			value, err = CheckCRC(UnkeyCRC(0, key, stored))
			return value, err == nil, err
		}
	}

	return value, false, err
}

// WriteCatalogValue writes both copies of a value of any size, or deletes them if value is nil.
func WriteCatalogValue(tx *bbolt.Tx, key, value []byte) error {
	largeBuckets := [][]byte{BucketCatalogLarge, BucketCatalogLargeMirror}
	for _, name := range largeBuckets {
		if err := DeleteKey(tx.Bucket(name), key); err != nil {
			return err
		}
	}

	switch {
	case value == nil:
		return PutCatalogValue(tx, key, nil)
	case len(value) <= MaxInlineValue:
		return PutCatalogValue(tx, key, AppendCRC(append([]byte{valueInline}, value...)))
	}

	stored := KeyCRC(0, key, AppendCRC(bytes.Clone(value)))
	for _, name := range largeBuckets {
		b, err := EnsureBucket(RootBucket(tx), name, key)
		if err != nil {
			return err
		}

		if err := PutValue(b, KeyValue, stored); err != nil {
			return err
		}
	}

	return PutCatalogValue(tx, key, AppendCRC(append([]byte{valueLarge}, stored[len(value):]...)))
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
