package volume

import (
	"errors"
	"fmt"
	"io"
	"os"

	"wayside/boltstore/internal/boltfile"
	"wayside/boltstore/internal/format"
	"wayside/boltstore/internal/vfs"
)

// checkContents verifies that a state holds the buckets without which nothing can be
// served. The error is ErrFormat if it has another format.
func checkContents(f io.ReaderAt, m boltfile.MetaPage) error {
	t := m.State(f)
	fo, err := ReadVersion(t)
	if err == nil {
		err = format.CheckVersion(fo)
	}
	for _, name := range [][]byte{format.BucketTopics, format.BucketTopicMeta, format.BucketCatalog, format.BucketCatalogLarge, format.BucketDeleted} {
		if err == nil {
			_, err = t.Find(name)
		}
	}
	return err
}

// ReadVersion returns the number of a file's on-disk format.
func ReadVersion(t *boltfile.File) (int64, error) {
	b, err := t.Find(format.BucketMeta)
	if err != nil {
		return 0, err
	}
	n, err := format.DecodeNumber(b.Get(format.KeyFormat))
	if err != nil {
		return 0, fmt.Errorf("no format number: %w", err)
	}
	return n, nil
}

// OpenCorrupt opens a file of which no state can be served. It prefers the newest state in which
// the first page of the topics bucket is readable.
func OpenCorrupt(f io.ReaderAt) (*boltfile.File, error) {
	metas, _ := boltfile.ReadMetas(f) // OpenTree returns the error
	for _, m := range metas {
		t := m.State(f)
		if t.RootBucket().Bucket(format.BucketTopics).Seek(nil).Valid() {
			return t, nil
		}
	}
	return boltfile.Open(f)
}

// NewestIntactState finds the newest state of a file that can be served, among those whose
// meta pages can be read.
func NewestIntactState(file *os.File, m *vfs.ReadRetrier) (metas []boltfile.MetaPage, i int, err error) {
	f := m.Reader(file)
	st, err := file.Stat()
	if err != nil {
		return nil, 0, err
	}
	if metas, err = boltfile.ReadMetas(f); errors.Is(err, boltfile.ErrUnsupportedVersion) {
		return nil, 0, fmt.Errorf("%w: %w", format.ErrFormat, err)
	} else if err != nil {
		return nil, 0, err
	}
	for i, m := range metas {
		if err = boltfile.CheckState(f, st.Size(), m); err == nil {
			err = checkContents(f, m)
		}
		if err == nil || errors.Is(err, format.ErrFormat) {
			return metas, i, err
		}
	}
	return metas, 0, err
}

// MayHaveLostState reports whether a newer state than the one served was lost: a meta page that
// cannot be read may have named one.
func MayHaveLostState(metas []boltfile.MetaPage, i int) bool { return i > 0 || len(metas) == 1 }
