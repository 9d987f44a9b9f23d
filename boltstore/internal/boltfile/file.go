package boltfile

import (
	"bytes"
	"cmp"
	"fmt"
	"io"
	"iter"
	"sort"

	"wayside/boltstore/internal/vfs"
	"wayside/edge"
)

// File reads one state of a bbolt file with pread. An unreadable sector causes an error instead of
// a signal, and a corrupt page hides only its own subtree. Every traversal is bounded in depth and
// in the number of pages. A File is not safe for concurrent use; see WithReader.
type File struct {
	f         io.ReaderAt
	highWater uint64
	root      uint64 // page of the top-level bucket
	// pageBudget is the number of pages that all traversals together may still read. If it is nil,
	// each traversal has a separate budget.
	pageBudget *uint64
	// skipped reports that a cursor has skipped an unreadable page.
	skipped bool
}

// Bucket is a read-only bucket. It is identified by its root page or, if inline, holds the page
// itself.
type Bucket struct {
	file   *File
	page   uint64
	inline []byte
	// Sequence is bbolt's sequence number of a nested bucket.
	Sequence uint64
}

// Open returns the newest state of f whose root page is readable.
func Open(f io.ReaderAt) (*File, error) {
	metas, err := ReadMetas(f)
	if err != nil {
		return nil, err
	}

	for _, m := range metas {
		bf := m.State(f)
		if _, err = bf.load(Bucket{page: bf.root}); err == nil {
			return bf, nil
		}
	}

	return nil, err
}

func (bf *File) load(b Bucket) (page, error) {
	if b.page == 0 {
		return inlinePage(b.inline)
	}

	return readPage(bf.f, b.page, bf.highWater, make([]byte, PageSize))
}

// Cursor iterates over the elements of a bucket in key order. It skips unreadable pages and reports
// them through Err.
type Cursor struct {
	file    *File
	stack   []cursorLevel
	budget  *uint64 // pages that the cursor may still read
	skipErr error
}

type cursorLevel struct {
	page
	i int
}

// Seek returns a cursor at the last element whose key is <= key, or at the first element if there
// is none. A nil bucket is empty.
func (b *Bucket) Seek(key []byte) *Cursor {
	if b == nil {
		return &Cursor{}
	}

	bf := b.file
	c := &Cursor{file: bf, budget: bf.pageBudget}
	if c.budget == nil {
		c.budget = new(bf.highWater)
	}

	if c.descend(*b, key) {
		c.advanceToElement()
	}

	return c
}

// descend pushes the path from b to the leaf for key. It reports whether the stack is non-empty.
func (c *Cursor) descend(b Bucket, key []byte) bool {
	for {
		if len(c.stack) >= maxDepth || *c.budget == 0 {
			c.skipErr = fmt.Errorf("tree is too large: %w", edge.ErrCorrupt)
			return len(c.stack) > 0
		}

		*c.budget--
		p, err := c.file.load(b)
		if err != nil {
			c.skipErr = cmp.Or(c.skipErr, err)
			c.file.skipped = true
			return len(c.stack) > 0
		}

		i := sort.Search(p.count, func(i int) bool { return bytes.Compare(p.key(i), key) > 0 })
		c.stack = append(c.stack, cursorLevel{p, max(0, i-1)})
		if p.flags == flagLeaf || p.count == 0 {
			return true
		}

		_, _, _, _, child := p.element(max(0, i-1))
		b = Bucket{page: child}
	}
}

// advanceToElement moves from the end of a leaf, or from a branch with an unreadable child, to the
// next readable element.
func (c *Cursor) advanceToElement() {
	for len(c.stack) > 0 {
		top := &c.stack[len(c.stack)-1]
		if top.flags == flagLeaf && top.i < top.count {
			return
		}

		if top.flags == flagBranch {
			top.i++
		}

		if top.flags == flagLeaf || top.i >= top.count {
			c.stack = c.stack[:len(c.stack)-1]
			continue
		}

		_, _, _, _, child := top.element(top.i)
		if *c.budget == 0 {
			c.stack = nil
			return
		}

		c.descend(Bucket{page: child}, nil)
	}
}

// Next advances the cursor to the next readable element.
func (c *Cursor) Next() {
	if c.Valid() {
		c.stack[len(c.stack)-1].i++
		c.advanceToElement()
	}
}

// Valid reports whether the cursor is positioned at an element.
func (c *Cursor) Valid() bool { return len(c.stack) > 0 }

// Key returns the key of the current element. The caller must not modify it.
func (c *Cursor) Key() []byte {
	top := &c.stack[len(c.stack)-1]
	return top.key(top.i)
}

func (p *page) key(i int) []byte {
	from, to, _, _, _ := p.element(i)
	return p.b[from:to]
}

// IsBucket reports whether the element is a nested bucket.
func (c *Cursor) IsBucket() bool {
	top := &c.stack[len(c.stack)-1]
	_, _, _, flags, _ := top.element(top.i)
	return flags&flagBucket != 0
}

// ValueSize returns the length of the element's value in bytes.
func (c *Cursor) ValueSize() int {
	top := &c.stack[len(c.stack)-1]
	_, from, to, _, _ := top.element(top.i)
	return int(to - from)
}

// ReadValueAt returns a copy of n bytes of the element's value, in buf if it is large enough.
func (c *Cursor) ReadValueAt(buf []byte, offset, n int) ([]byte, error) {
	top := &c.stack[len(c.stack)-1]
	_, from, to, _, _ := top.element(top.i)
	if offset < 0 || n < 0 || uint64(offset)+uint64(n) > to-from {
		return nil, top.corrupt("has a value that is too short")
	}

	from += uint64(offset)
	b := vfs.ReadBuffer(buf, n)
	if from+uint64(n) <= uint64(len(top.b)) {
		copy(b, top.b[from:])
		return b, nil
	}

	if _, err := c.file.f.ReadAt(b, int64(top.id)*PageSize+int64(from)); err != nil {
		return nil, fmt.Errorf("page %d: %w", top.id, err)
	}

	return b, nil
}

// Value returns a copy of the element's value, or edge.ErrCorrupt if it is longer than limit bytes.
func (c *Cursor) Value(limit int) ([]byte, error) {
	n := c.ValueSize()
	if n > limit {
		return nil, fmt.Errorf("value of %d bytes: %w", n, edge.ErrCorrupt)
	}

	return c.ReadValueAt(nil, 0, n)
}

// Bucket returns the current element as a nested bucket.
func (c *Cursor) Bucket() (*Bucket, error) {
	n := c.ValueSize()
	if !c.IsBucket() || n < bucketHeader || n > bucketHeader+PageSize {
		return nil, fmt.Errorf("bucket: %w", edge.ErrCorrupt)
	}

	v, err := c.ReadValueAt(nil, 0, n)
	if err != nil {
		return nil, err
	}

	return &Bucket{file: c.file, page: native.Uint64(v), inline: v[bucketHeader:], Sequence: native.Uint64(v[8:])}, nil
}

var errNoBucket = fmt.Errorf("no page leads to it: %w", edge.ErrCorrupt)

// Find returns the bucket at a path of keys. It returns edge.ErrCorrupt if the bucket does not
// exist.
func (bf *File) Find(path ...[]byte) (*Bucket, error) {
	b := bf.RootBucket()
	for _, key := range path {
		c := b.Seek(key)
		if !c.At(key) {
			return nil, cmp.Or(c.skipErr, errNoBucket)
		}

		var err error
		if b, err = c.Bucket(); err != nil {
			return nil, err
		}
	}

	return b, nil
}

// At reports whether the cursor is at key.
func (c *Cursor) At(key []byte) bool { return c.Valid() && bytes.Equal(c.Key(), key) }

// WithRoot returns the state whose top-level buckets are in root, a bucket from Leaves.
func (bf *File) WithRoot(root *Bucket) *File { return NewFile(bf.f, root.page, bf.highWater) }

// RootBucket returns the bucket that holds the top-level buckets.
func (bf *File) RootBucket() *Bucket { return bf.BucketAt(bf.root) }

// BucketAt returns the bucket whose tree starts at a page, which need not be reachable.
func (bf *File) BucketAt(page uint64) *Bucket { return &Bucket{file: bf, page: page} }

// Get returns a copy of the value for key. It returns nil if the key is missing, unreadable or
// that of a nested bucket, or if the value is longer than MaxValueSize.
func (b *Bucket) Get(key []byte) []byte {
	c := b.Seek(key)
	if !c.At(key) || c.IsBucket() {
		return nil
	}

	v, _ := c.Value(MaxValueSize)

	return v
}

// Bucket returns the nested bucket for key, or nil if it is missing or unreadable.
func (b *Bucket) Bucket(key []byte) *Bucket {
	c := b.Seek(key)
	if !c.At(key) {
		return nil
	}

	nested, _ := c.Bucket()

	return nested
}

// ForEach calls fn for each readable key, in order. The value is nil for a nested bucket, and
// empty if it cannot be read. ForEach returns the first error of fn, or else an error that
// describes the first page that it has skipped.
func (b *Bucket) ForEach(fn func(k, v []byte) error) error {
	c := b.Seek(nil)
	for ; c.Valid(); c.Next() {
		var v []byte
		if !c.IsBucket() {
			v, _ = c.Value(MaxValueSize)
			if v == nil {
				v = []byte{}
			}
		}

		if err := fn(c.Key(), v); err != nil {
			return err
		}
	}

	return c.skipErr
}

// MaxValueSize is the size limit for values that are read in one piece. Only blocks can be larger.
const MaxValueSize = 2 << 20

// NewFile returns the state of f that has the given root page and uses the pages below high.
func NewFile(f io.ReaderAt, root, high uint64) *File {
	return &File{f: f, root: root, highWater: high}
}

// State returns the state of a file that a meta page describes.
func (m *MetaPage) State(f io.ReaderAt) *File { return NewFile(f, m.Root, m.HighWater) }

// WithReader returns a copy of bf that reads through f and has not skipped any pages yet.
func (bf *File) WithReader(f io.ReaderAt) *File {
	return &File{f: f, root: bf.root, highWater: bf.highWater, pageBudget: bf.pageBudget}
}

// LimitReads bounds the pages that all traversals together may read to a multiple of the file's
// size. It is for corrupt files, whose buckets may form a cycle.
func (bf *File) LimitReads() { bf.pageBudget = new(16 * bf.highWater) }

// Pages returns a file of the given size in bytes without a root. Only Leaves finds anything in it.
func Pages(f io.ReaderAt, size int64) *File { return NewFile(f, 0, uint64(size/PageSize)) }

// Size returns the size of the pages in use, in bytes.
func (bf *File) Size() int64 { return int64(bf.highWater) * PageSize }

// SkippedPages reports whether a cursor has skipped an unreadable page.
func (bf *File) SkippedPages() bool { return bf.skipped }

// Err describes the first page that the cursor has skipped. It is nil if there is none.
func (c *Cursor) Err() error { return c.skipErr }

// Leaves scans the file for leaf pages, including free ones, and yields each as a bucket.
func (bf *File) Leaves() iter.Seq[*Bucket] {
	return func(yield func(*Bucket) bool) {
		buf := make([]byte, PageSize)
		for id := uint64(2); id < bf.highWater; {
			p, err := readPage(bf.f, id, bf.highWater, buf)
			if err == nil && p.flags == flagLeaf && !yield(bf.BucketAt(id)) {
				return
			}

			id++
			if err == nil {
				id += uint64(p.size/PageSize - 1) // overflow pages hold the bytes of clients
			}
		}
	}
}
