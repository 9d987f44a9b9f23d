package boltfile

import (
	"bytes"
	"testing"
)

// checkBytes runs CheckState on b with a valid meta page.
func checkBytes(b []byte) error {
	m := MetaPage{Root: 2, freelist: noFreeList, HighWater: uint64(len(b) / PageSize)}
	return CheckState(bytes.NewReader(b), int64(len(b)), m)
}

// FuzzCheck feeds arbitrary pages to the checker, which must not panic.
func FuzzCheck(f *testing.F) {
	f.Add(make([]byte, 3*PageSize))
	f.Fuzz(func(_ *testing.T, b []byte) { _ = checkBytes(b) })
}
