package boltfile

import (
	"bytes"
	"fmt"
	"io"

	"wayside/edge"
)

// maxDepth limits the combined depth of nested buckets and their trees.
const maxDepth = 64

// checker traverses all pages of one state with pread. bbolt makes the same traversal through its
// memory map when it opens a file, where a corrupt page would crash the process.
type checker struct {
	f         io.ReaderAt
	highWater uint64
	visited   []uint64 // one bit per page
	buffers   [][]byte // one page per level, because a parent's keys bound those of its children
}

// CheckState verifies all branch and leaf pages that are reachable from m. Each must have a valid
// header, be within the file, be referenced only once, and have its keys in order. Values are not
// verified; they have separate checksums.
func CheckState(f io.ReaderAt, size int64, m MetaPage) error {
	if m.HighWater > uint64(size/PageSize) {
		return fmt.Errorf("file of %d bytes ends before page %d: %w", size, m.HighWater, edge.ErrCorrupt)
	}

	if m.freelist != noFreeList {
		return fmt.Errorf("state precedes the initialization of the file: %w", edge.ErrCorrupt)
	}

	c := checker{f: f, highWater: m.HighWater, visited: make([]uint64, m.HighWater/64+1)}

	return c.page(m.Root, nil, nil, 0)
}

// visit marks a page and its overflow pages as visited.
func (c *checker) visit(p *page) error {
	for id := p.id; id < p.id+uint64(p.size/PageSize); id++ {
		if c.visited[id/64]&(1<<(id%64)) != 0 {
			return p.corrupt("is referenced twice")
		}

		c.visited[id/64] |= 1 << (id % 64)
	}

	return nil
}

// page checks a page, whose keys must be in [low, high), and its subtree.
func (c *checker) page(id uint64, low, high []byte, depth int) error {
	if depth >= maxDepth {
		return fmt.Errorf("page %d is nested too deeply: %w", id, edge.ErrCorrupt)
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

// checkOrder verifies that the keys are ascending and in [low, high).
func (p *page) checkOrder(low, high []byte) error {
	if p.flags == flagBranch && p.count == 0 {
		return p.corrupt("is an empty branch")
	}

	before := low
	for i := range p.count {
		key := p.key(i)
		n := bytes.Compare(before, key)
		ascending := n < 0 || (n == 0 && i == 0)
		if !ascending || (high != nil && bytes.Compare(key, high) >= 0) {
			return p.corrupt("has keys out of order")
		}

		before = key
	}

	return nil
}

func (c *checker) branch(p *page, i int, high []byte, depth int) error {
	from, to, _, _, child := p.element(i)
	if i+1 < p.count {
		high = p.key(i + 1)
	}

	return c.page(child, p.b[from:to], high, depth+1)
}

// leaf checks element i of a leaf if it is a nested bucket.
func (c *checker) leaf(p *page, i, depth int) error {
	_, value, end, flags, _ := p.element(i)
	if flags&flagBucket == 0 {
		return nil
	}

	if end-value < bucketHeader {
		return p.corrupt("has a bucket without a header")
	}

	if root := native.Uint64(p.b[value:]); root != 0 {
		return c.page(root, nil, nil, depth+1)
	}

	if end > uint64(len(p.b)) {
		return p.corrupt("has an inline bucket without a page")
	}

	in, err := inlinePage(p.b[value+bucketHeader : end])
	if err != nil {
		return fmt.Errorf("page %d: %w", p.id, err)
	}

	return in.checkOrder(nil, nil)
}
