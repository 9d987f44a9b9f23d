package boltstore

import (
	"bytes"
	"testing"
)

// checkBytes checks a file whose meta page is made right.
func checkBytes(b []byte) error {
	m := metaPage{root: 2, freelist: noFreeList, highWater: uint64(len(b) / pageSize)}
	return checkState(bytes.NewReader(b), int64(len(b)), m)
}

// FuzzCheck feeds arbitrary pages to the checker, which must not panic.
func FuzzCheck(f *testing.F) {
	f.Add(make([]byte, 3*pageSize))
	f.Fuzz(func(_ *testing.T, b []byte) { _ = checkBytes(b) })
}
