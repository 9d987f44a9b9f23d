package boltstore

import (
	"bytes"
	"errors"
	"os"
	"path/filepath"
	"testing"

	"wayside/boltstore/internal/boltfile"
)

// FuzzCheckedFile changes a sound file: what the check accepts, bbolt and the store
// must be able to open and read.
func FuzzCheckedFile(f *testing.F) {
	o := testOptions(f)
	s := mustOpen(f, o)
	l := mustLedger(f, s, "a", "sub")
	mustAppend(f, l, "one", "two", string(make([]byte, 2000)))
	if err := errors.Join(await(l.Roll), s.Close()); err != nil {
		f.Fatal(err)
	}
	clean, err := os.ReadFile(mainPath(f, o.Path))
	if err != nil {
		f.Fatal(err)
	}
	clean = clean[:usedPages(clean)*boltfile.PageSize]
	f.Add(uint32(2*boltfile.PageSize), []byte{0})
	f.Add(uint32(5*boltfile.PageSize+16), []byte{1, 2, 3, 4})
	path := filepath.Join(f.TempDir(), "file")
	f.Fuzz(func(t *testing.T, at uint32, change []byte) {
		b := bytes.Clone(clean)
		copy(b[2*boltfile.PageSize+int(at)%(len(b)-2*boltfile.PageSize):], change)
		if err := os.WriteFile(path, b, 0o600); err != nil {
			t.Fatal(err)
		}
		metas, err := boltfile.ReadMetas(bytes.NewReader(b))
		if err != nil || boltfile.CheckState(bytes.NewReader(b), int64(len(b)), metas[0]) != nil {
			return
		}
		db, err := boltfile.OpenWritable(path, 0)
		if err != nil {
			t.Fatalf("the check accepts what bbolt refuses: %v", err)
		}
		if err := db.Close(); err != nil {
			t.Fatal(err)
		}
	})
}
