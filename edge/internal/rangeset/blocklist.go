package rangeset

import "slices"

// blockLen bounds the elements that one change moves: 6 KiB of ranges. 200,000 elements need about
// 800 blocks.
const blockLen = 256

// BlockList is a sorted list that is split into blocks. A search costs two binary searches, a
// change moves at most one block's elements, and an append moves none. The caller maintains the
// order. The zero value is empty and holds no memory.
type BlockList[T any] struct {
	blocks [][]T // none is empty
	n      int
}

// Index identifies an element of a BlockList, or its end. The zero value is the first element. Any
// change to the list invalidates it.
type Index struct{ block, i int }

// Len returns the number of elements.
func (o *BlockList[T]) Len() int { return o.n }

// End returns the index after the last element.
func (o *BlockList[T]) End() Index { return Index{len(o.blocks), 0} }

// Search returns the index of the first element for which match is true, or End. As with
// sort.Search, match must then be true for all later elements.
func (o *BlockList[T]) Search(match func(*T) bool) Index {
	lo, hi := 0, len(o.blocks) // the first block whose last element matches
	for lo < hi {
		mid := int(uint(lo+hi) >> 1)
		if b := o.blocks[mid]; match(&b[len(b)-1]) {
			hi = mid
		} else {
			lo = mid + 1
		}
	}
	if lo == len(o.blocks) {
		return Index{lo, 0}
	}
	block := o.blocks[lo]
	i, j := 0, len(block)-1
	for i < j {
		mid := int(uint(i+j) >> 1)
		if match(&block[mid]) {
			j = mid
		} else {
			i = mid + 1
		}
	}
	return Index{lo, i}
}

// At returns a pointer to the element at p, or nil at the end.
func (o *BlockList[T]) At(p Index) *T {
	if p.block >= len(o.blocks) {
		return nil
	}
	return &o.blocks[p.block][p.i]
}

// Next returns the index after p, which must not be the end.
func (o *BlockList[T]) Next(p Index) Index {
	if p.i+1 < len(o.blocks[p.block]) {
		return Index{p.block, p.i + 1}
	}
	return Index{p.block + 1, 0}
}

// Before returns the element before p and its index, or nil if p is the first.
func (o *BlockList[T]) Before(p Index) (*T, Index) {
	if p.i > 0 {
		p.i--
	} else {
		if p.block == 0 {
			return nil, p
		}
		p.block--
		p.i = len(o.blocks[p.block]) - 1
	}
	return o.At(p), p
}

// Insert inserts v before p.
func (o *BlockList[T]) Insert(p Index, v T) {
	o.n++
	if p.block == len(o.blocks) {
		if p.block == 0 || len(o.blocks[p.block-1]) >= blockLen {
			o.blocks = append(o.blocks, []T{v})
			return
		}
		p.block--
		p.i = len(o.blocks[p.block])
	}
	if len(o.blocks[p.block]) >= blockLen {
		p = o.split(p)
	}
	o.blocks[p.block] = slices.Insert(o.blocks[p.block], p.i, v)
}

// split halves the block of p and returns the updated index.
func (o *BlockList[T]) split(p Index) Index {
	block := o.blocks[p.block]
	half := len(block) / 2
	upper := append(make([]T, 0, blockLen), block[half:]...)
	clear(block[half:])
	o.blocks[p.block] = block[:half]
	o.blocks = slices.Insert(o.blocks, p.block+1, upper)
	if p.i > half {
		return Index{p.block + 1, p.i - half}
	}
	return p
}

// Remove removes the element at p.
func (o *BlockList[T]) Remove(p Index) {
	o.n--
	o.blocks[p.block] = slices.Delete(o.blocks[p.block], p.i, p.i+1)
	o.shrinkBlock(p.block)
}

// RemoveBefore removes all elements before p.
func (o *BlockList[T]) RemoveBefore(p Index) {
	for _, b := range o.blocks[:p.block] {
		o.n -= len(b)
	}
	o.blocks = slices.Delete(o.blocks, 0, p.block)
	if p.i > 0 {
		o.n -= p.i
		o.blocks[0] = slices.Delete(o.blocks[0], 0, p.i)
	}
	o.shrinkBlock(0)
}

// shrinkBlock frees the spare memory of block b.
func (o *BlockList[T]) shrinkBlock(b int) {
	if o.n == 0 {
		o.blocks = nil
		return
	}
	block := o.blocks[b]
	switch {
	case len(block) == 0:
		o.blocks = slices.Delete(o.blocks, b, b+1)
	case len(block) > blockLen/8:
	case b+1 < len(o.blocks) && len(o.blocks[b+1]) <= blockLen/2:
		o.blocks[b] = append(block, o.blocks[b+1]...)
		o.blocks = slices.Delete(o.blocks, b+1, b+2)
	case cap(block) > 8 && len(block)*4 <= cap(block):
		o.blocks[b] = append(make([]T, 0, 2*len(block)), block...)
	}
}

// All returns a copy of the elements, in order.
func (o *BlockList[T]) All() []T {
	if o.n == 0 {
		return nil
	}
	out := make([]T, 0, o.n)
	for _, b := range o.blocks {
		out = append(out, b...)
	}
	return out
}
