package boltstore

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"iter"
	"sort"

	"wayside/edge"
)

// treeFile reads a bbolt file by plain reads: volumes, which nobody writes, and files
// that were set aside. Unlike a map it costs no address space, an unreadable sector is
// an error and no signal, and a damaged page costs what lies below it and no more:
// depth and number of pages of every walk are bounded.
type treeFile struct {
	f         io.ReaderAt
	highWater uint64
	root      uint64 // page of the top-level bucket
	// pageBudget is the number of pages that all walks together may still read, nil for
	// no such bound; then each has its own.
	pageBudget *uint64
	// skipped reports that a cursor has skipped an unreadable page.
	skipped bool
}

// treeBucket is a bucket by its root page, or inline by the bytes of its page.
type treeBucket struct {
	t      *treeFile
	page   uint64
	inline []byte
}

// openTree takes the newest state whose root can be read.
func openTree(f io.ReaderAt) (*treeFile, error) {
	metas, err := readMetas(f)
	if err != nil {
		return nil, err
	}
	for _, m := range metas {
		t := m.state(f)
		if _, err = t.load(treeBucket{page: t.root}); err == nil {
			return t, nil
		}
	}
	return nil, err
}

func (t *treeFile) load(b treeBucket) (page, error) {
	if b.page == 0 {
		return inlinePage(b.inline)
	}
	return readPage(t.f, b.page, t.highWater, make([]byte, pageSize))
}

// treeCursor walks the elements of a bucket in order. Pages that cannot be read are
// passed over and remembered as damage.
type treeCursor struct {
	t       *treeFile
	stack   []cursorLevel
	budget  *uint64 // pages that the walk may still read
	skipErr error
}

type cursorLevel struct {
	page
	i int
}

// seek starts a walk at the last element whose key is not behind key, or at the first.
// A nil bucket is empty.
func (b *treeBucket) seek(key []byte) *treeCursor {
	if b == nil {
		return &treeCursor{}
	}
	t := b.t
	c := &treeCursor{t: t, budget: t.pageBudget}
	if c.budget == nil {
		own := t.highWater
		c.budget = &own
	}
	if c.descend(*b, key) {
		c.advanceToElement()
	}
	return c
}

// descend goes down to the leaf below a bucket or a child that key belongs to.
func (c *treeCursor) descend(b treeBucket, key []byte) bool {
	for {
		if len(c.stack) >= maxDepth || *c.budget == 0 {
			c.skipErr = fmt.Errorf("tree is too large: %w", edge.ErrCorrupt)
			return len(c.stack) > 0
		}
		*c.budget--
		p, err := c.t.load(b)
		if err != nil {
			c.skipErr, c.t.skipped = errors.Join(c.skipErr, err), true
			return len(c.stack) > 0
		}
		i := sort.Search(p.count, func(i int) bool { return bytes.Compare(p.key(i), key) > 0 })
		c.stack = append(c.stack, cursorLevel{p, max(0, i-1)})
		if p.flags == flagLeaf || p.count == 0 {
			return true
		}
		_, _, _, _, child := p.element(max(0, i-1))
		b = treeBucket{page: child}
	}
}

// advanceToElement moves on from the end of a leaf, or from a branch whose child could not be
// read, to the next element there is.
func (c *treeCursor) advanceToElement() {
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
		c.descend(treeBucket{page: child}, nil)
	}
}

func (c *treeCursor) next() {
	if c.valid() {
		c.stack[len(c.stack)-1].i++
		c.advanceToElement()
	}
}

// valid reports whether the cursor stands at an element.
func (c *treeCursor) valid() bool { return len(c.stack) > 0 }

func (c *treeCursor) key() []byte {
	top := &c.stack[len(c.stack)-1]
	return top.page.key(top.i)
}

func (p *page) key(i int) []byte {
	from, to, _, _, _ := p.element(i)
	return p.b[from:to]
}

// isBucket reports whether the element is a nested bucket.
func (c *treeCursor) isBucket() bool {
	top := &c.stack[len(c.stack)-1]
	_, _, _, flags, _ := top.element(top.i)
	return flags&flagBucket != 0
}

// valueSize is the length of the element's value.
func (c *treeCursor) valueSize() int {
	top := &c.stack[len(c.stack)-1]
	_, from, to, _, _ := top.element(top.i)
	return int(to - from)
}

// readValueAt copies a part of the element's value, into room if that is large enough.
func (c *treeCursor) readValueAt(buf []byte, offset, n int) ([]byte, error) {
	top := &c.stack[len(c.stack)-1]
	_, from, to, _, _ := top.element(top.i)
	if offset < 0 || n < 0 || uint64(offset)+uint64(n) > to-from {
		return nil, top.corruptf("has a value that is too short")
	}
	from += uint64(offset)
	b := readBuffer(buf, n)
	if from+uint64(n) <= uint64(len(top.b)) {
		copy(b, top.b[from:])
		return b, nil
	}
	if _, err := c.t.f.ReadAt(b, int64(top.id)*pageSize+int64(from)); err != nil {
		return nil, fmt.Errorf("page %d: %w", top.id, err)
	}
	return b, nil
}

// value copies the element's value, if it is no longer than most bytes.
func (c *treeCursor) value(most int) ([]byte, error) {
	n := c.valueSize()
	if n > most {
		return nil, fmt.Errorf("value of %d bytes: %w", n, edge.ErrCorrupt)
	}
	return c.readValueAt(nil, 0, n)
}

// bucket is the nested bucket of the element.
func (c *treeCursor) bucket() (*treeBucket, error) {
	n := c.valueSize()
	if !c.isBucket() || n < bucketHeader || n > bucketHeader+pageSize {
		return nil, fmt.Errorf("bucket: %w", edge.ErrCorrupt)
	}
	v, err := c.readValueAt(nil, 0, n)
	if err != nil {
		return nil, err
	}
	if root := native.Uint64(v); root != 0 {
		return c.t.bucketAt(root), nil
	}
	return &treeBucket{t: c.t, inline: v[bucketHeader:]}, nil
}

// find goes to the bucket under a path of keys. Its error is edge.ErrCorrupt also when
// there is none.
func (t *treeFile) find(path ...[]byte) (*treeBucket, error) {
	b := t.rootBucket()
	for _, key := range path {
		c := b.seek(key)
		if !c.at(key) {
			return nil, errors.Join(c.skipErr, fmt.Errorf("no bucket %q: %w", key, edge.ErrCorrupt))
		}
		var err error
		if b, err = c.bucket(); err != nil {
			return nil, err
		}
	}
	return b, nil
}

// at reports whether the cursor is at key.
func (c *treeCursor) at(key []byte) bool { return c.valid() && bytes.Equal(c.key(), key) }

// rootBucket returns the bucket that holds the top-level buckets.
func (t *treeFile) rootBucket() *treeBucket { return t.bucketAt(t.root) }

// bucketAt returns the bucket whose tree starts at a page, which need not be reachable.
func (t *treeFile) bucketAt(page uint64) *treeBucket { return &treeBucket{t: t, page: page} }

// Get returns a copy of the value for key. It returns nil if the key is missing, unreadable or
// that of a nested bucket, or if the value is longer than maxValueSize.
func (b *treeBucket) Get(key []byte) []byte {
	c := b.seek(key)
	if !c.at(key) || c.isBucket() {
		return nil
	}
	v, _ := c.value(maxValueSize)
	return v
}

// Bucket returns the nested bucket for key, or nil if it is missing or unreadable.
func (b *treeBucket) Bucket(key []byte) *treeBucket {
	c := b.seek(key)
	if !c.at(key) {
		return nil
	}
	nested, _ := c.bucket()
	return nested
}

// ForEach calls fn for each readable key, in order. The value is nil for a nested bucket, and
// empty if it cannot be read. ForEach returns the first error of fn, or else an error that
// describes the pages that it has skipped.
func (b *treeBucket) ForEach(fn func(k, v []byte) error) error {
	c := b.seek(nil)
	for ; c.valid(); c.next() {
		var v []byte
		if !c.isBucket() {
			if v, _ = c.value(maxValueSize); v == nil {
				v = []byte{}
			}
		}
		if err := fn(c.key(), v); err != nil {
			return err
		}
	}
	return c.skipErr
}

// maxValueSize bounds the values that are read whole: the largest that is written but for chunks.
const maxValueSize = 2 << 20

// newTree returns the state of a file whose root is at a page, and which has high pages in use.
func newTree(f io.ReaderAt, root, high uint64) *treeFile {
	return &treeFile{f: f, root: root, highWater: high}
}

// state returns the state of a file that a meta page describes.
func (m *metaPage) state(f io.ReaderAt) *treeFile { return newTree(f, m.root, m.highWater) }

// withReader returns a copy of t that reads through f and has not met corruption yet.
func (t *treeFile) withReader(f io.ReaderAt) *treeFile {
	return &treeFile{f: f, root: t.root, highWater: t.highWater, pageBudget: t.pageBudget}
}

// limitReads bounds the pages that all traversals together may read to a multiple of the file's
// size. It is for corrupt files, whose buckets may form a cycle.
func (t *treeFile) limitReads() {
	left := 16 * t.highWater
	t.pageBudget = &left
}

// size returns the size of the pages in use, in bytes.
func (t *treeFile) size() int64 { return int64(t.highWater) * pageSize }

// skippedPages reports whether a cursor has skipped an unreadable page.
func (t *treeFile) skippedPages() bool { return t.skipped }

// err describes the pages that the cursor has skipped. It is nil if there are none.
func (c *treeCursor) err() error { return c.skipErr }

// unreachableLeaves scans the file for leaf pages that the root does not lead to, including free
// pages. bucketAt reads them.
func (t *treeFile) unreachableLeaves() iter.Seq[uint64] {
	return func(yield func(uint64) bool) {
		pages := checker{f: t.f, highWater: t.highWater, visited: make([]uint64, t.highWater/64+1)}
		pages.markReachable(t.root, 0)
		for id := uint64(2); id < t.highWater; id++ {
			if pages.visited[id/64]&(1<<(id%64)) != 0 {
				continue
			}
			if p, err := t.load(treeBucket{page: id}); err == nil && p.flags == flagLeaf && !yield(id) {
				return
			}
		}
	}
}
