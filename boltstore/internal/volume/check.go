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

// checkContents verifies that a state has all essential buckets. It returns format.ErrFormat if the
// state has another format.
func checkContents(f io.ReaderAt, m boltfile.MetaPage) error {
	bf := m.State(f)
	version, err := ReadVersion(bf)
	if err == nil {
		err = format.CheckVersion(version)
	}
	for _, name := range [][]byte{format.BucketTopics, format.BucketTopicMeta, format.BucketCatalog, format.BucketCatalogLarge, format.BucketDeleted} {
		if err == nil {
			_, err = bf.Find(name)
		}
	}
	return err
}

// ReadVersion returns the on-disk format version of a file.
func ReadVersion(bf *boltfile.File) (int64, error) {
	b, err := bf.Find(format.BucketMeta)
	if err != nil {
		return 0, err
	}
	n, err := format.DecodeNumber(b.Get(format.KeyFormat))
	if err != nil {
		return 0, fmt.Errorf("read format version: %w", err)
	}
	return n, nil
}

// OpenCorrupt opens a file that has no intact state. It prefers the newest state in which the first
// page of the topics bucket is readable.
func OpenCorrupt(f io.ReaderAt) (*boltfile.File, error) {
	metas, _ := boltfile.ReadMetas(f) // boltfile.Open returns the error
	for _, m := range metas {
		bf := m.State(f)
		if bf.RootBucket().Bucket(format.BucketTopics).Seek(nil).Valid() {
			return bf, nil
		}
	}
	return boltfile.Open(f)
}

// NewestIntactState returns the valid meta pages of a file, newest first, and the index of the
// first one whose state passes verification.
func NewestIntactState(file *os.File, rr *vfs.ReadRetrier) (metas []boltfile.MetaPage, i int, err error) {
	f := rr.Reader(file)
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

// MayHaveLostState reports whether a state newer than metas[i] may have existed. An invalid meta
// page may have described one.
func MayHaveLostState(metas []boltfile.MetaPage, i int) bool { return i > 0 || len(metas) == 1 }
