package boltfile

import (
	"bytes"
	"fmt"
	"io"

	"wayside/edge"
)

// maxDepth bounds buckets in buckets and the height of their trees together.
const maxDepth = 64

// checker walks all pages of one state of a file by plain reads, as bbolt does at
// opening with pointers into its map, where a bad page ends the process.
type checker struct {
	f         io.ReaderAt
	highWater uint64
	visited   []uint64 // a bit per page
	buffers   [][]byte // one page per depth: keys of parents bound those of children
}

// CheckState verifies the headers of all branch and leaf pages that a meta page leads
// to: that they are what they say, lie in the file, are met once, and that their keys
// are in order. Values are not looked at; they have checksums of their own.
func CheckState(f io.ReaderAt, size int64, m MetaPage) error {
	if m.HighWater > uint64(size/PageSize) {
		return fmt.Errorf("file of %d bytes ends before page %d: %w", size, m.HighWater, edge.ErrCorrupt)
	}
	if m.freelist != noFreeList {
		return fmt.Errorf("state of before the file was made: %w", edge.ErrCorrupt)
	}
	c := checker{f: f, highWater: m.HighWater, visited: make([]uint64, m.HighWater/64+1)}
	return c.page(m.Root, nil, nil, 0)
}

// visit notes a page and what it runs over.
func (c *checker) visit(p *page) error {
	for id := p.id; id < p.id+uint64(p.size/PageSize); id++ {
		if c.visited[id/64]&(1<<(id%64)) != 0 {
			return p.corruptf("is used twice")
		}
		c.visited[id/64] |= 1 << (id % 64)
	}
	return nil
}

// page checks a page whose keys have to lie in [low, high), and all below it.
func (c *checker) page(id uint64, low, high []byte, depth int) error {
	if depth >= maxDepth {
		return fmt.Errorf("page %d lies too deep: %w", id, edge.ErrCorrupt)
	}
	if depth == len(c.buffers) {
		c.buffers = append(c.buffers, make([]byte, PageSize))
	}
	p, err := readPage(c.f, id, c.highWater, c.buffers[depth])
	if err != nil {
		return err
	}
	if err := c.visit(&p); err != nil {
		return err
	}
	if err := p.checkOrder(low, high); err != nil {
		return err
	}
	for i := range p.count {
		if p.flags == flagBranch {
			err = c.branch(&p, i, high, depth)
		} else {
			err = c.leaf(&p, i, depth)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// checkOrder verifies that keys rise and lie between those of the parent.
func (p *page) checkOrder(low, high []byte) error {
	if p.flags == flagBranch && p.count == 0 {
		return p.corruptf("is an empty branch")
	}
	before := low
	for i := range p.count {
		from, to, _, _, _ := p.element(i)
		key := p.b[from:to]
		n := bytes.Compare(before, key)
		if n > 0 || n == 0 && i > 0 || high != nil && bytes.Compare(key, high) >= 0 {
			return p.corruptf("has keys out of order")
		}
		before = key
	}
	return nil
}

func (c *checker) branch(p *page, i int, high []byte, depth int) error {
	from, to, _, _, child := p.element(i)
	if i+1 < p.count {
		next, end, _, _, _ := p.element(i + 1)
		high = p.b[next:end]
	}
	return c.page(child, p.b[from:to], high, depth+1)
}

// leaf goes into a nested bucket.
func (c *checker) leaf(p *page, i, depth int) error {
	_, value, end, flags, _ := p.element(i)
	if flags&flagBucket == 0 {
		return nil
	}
	if end-value < bucketHeader {
		return p.corruptf("has a bucket without a header")
	}
	if root := native.Uint64(p.b[value:]); root != 0 {
		return c.page(root, nil, nil, depth+1)
	}
	if end > uint64(len(p.b)) {
		return p.corruptf("has an inline bucket without a page")
	}
	in, err := inlinePage(p.b[value+bucketHeader : end])
	if err != nil {
		return fmt.Errorf("page %d: %w", p.id, err)
	}
	return in.checkOrder(nil, nil)
}

// markReachable visits a page and all pages below it, and skips those that are damaged.
func (c *checker) markReachable(id uint64, depth int) {
	p, err := readPage(c.f, id, c.highWater, make([]byte, PageSize))
	if err != nil || depth >= maxDepth || c.visit(&p) != nil {
		return
	}
	for i := range p.count {
		_, value, end, flags, child := p.element(i)
		if flags&flagBucket != 0 && end-value >= bucketHeader {
			child = native.Uint64(p.b[value:])
		}
		if child != 0 {
			c.markReachable(child, depth+1)
		}
	}
}
