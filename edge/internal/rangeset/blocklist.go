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
func (l *BlockList[T]) Len() int { return l.n }

// End returns the index after the last element.
func (l *BlockList[T]) End() Index { return Index{len(l.blocks), 0} }

// Search returns the index of the first element for which match is true, or End. As with
// sort.Search, match must then be true for all later elements.
func (l *BlockList[T]) Search(match func(*T) bool) Index {
	// the first block whose last element matches
	lo := 0
	hi := len(l.blocks)
	for lo < hi {
		mid := int(uint(lo+hi) >> 1)
		if b := l.blocks[mid]; match(&b[len(b)-1]) {
			hi = mid
		} else {
			lo = mid + 1
		}
	}

	if lo == len(l.blocks) {
		return Index{lo, 0}
	}

	block := l.blocks[lo]
	i := 0
	j := len(block) - 1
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
func (l *BlockList[T]) At(p Index) *T {
	if p.block >= len(l.blocks) {
		return nil
	}

	return &l.blocks[p.block][p.i]
}

// Next returns the index after p, which must not be the end.
func (l *BlockList[T]) Next(p Index) Index {
	if p.i+1 < len(l.blocks[p.block]) {
		return Index{p.block, p.i + 1}
	}

	return Index{p.block + 1, 0}
}

// Before returns the element before p and its index, or nil if p is the first.
func (l *BlockList[T]) Before(p Index) (*T, Index) {
	if p.i > 0 {
		p.i--
	} else {
		if p.block == 0 {
			return nil, p
		}

		p.block--
		p.i = len(l.blocks[p.block]) - 1
	}

	return l.At(p), p
}

// Insert inserts v before p.
func (l *BlockList[T]) Insert(p Index, v T) {
	l.n++
	if p.block == len(l.blocks) {
		if p.block == 0 || len(l.blocks[p.block-1]) >= blockLen {
			l.blocks = append(l.blocks, []T{v})
			return
		}

		p.block--
		p.i = len(l.blocks[p.block])
	}

	if len(l.blocks[p.block]) >= blockLen {
		p = l.split(p)
	}

	l.blocks[p.block] = slices.Insert(l.blocks[p.block], p.i, v)
}

// split halves the block of p and returns the updated index.
func (l *BlockList[T]) split(p Index) Index {
	block := l.blocks[p.block]
	half := len(block) / 2
	upper := append(make([]T, 0, blockLen), block[half:]...)
	clear(block[half:])
	l.blocks[p.block] = block[:half]
	l.blocks = slices.Insert(l.blocks, p.block+1, upper)
	if p.i > half {
		return Index{p.block + 1, p.i - half}
	}

	return p
}

// Remove removes the element at p.
func (l *BlockList[T]) Remove(p Index) {
	l.n--
	l.blocks[p.block] = slices.Delete(l.blocks[p.block], p.i, p.i+1)
	l.shrinkBlock(p.block)
}

// RemoveBefore removes all elements before p.
func (l *BlockList[T]) RemoveBefore(p Index) {
	for _, b := range l.blocks[:p.block] {
		l.n -= len(b)
	}

	l.blocks = slices.Delete(l.blocks, 0, p.block)
	if p.i > 0 {
		l.n -= p.i
		l.blocks[0] = slices.Delete(l.blocks[0], 0, p.i)
	}

	l.shrinkBlock(0)
}

// shrinkBlock frees the spare memory of block b.
func (l *BlockList[T]) shrinkBlock(b int) {
	if l.n == 0 {
		l.blocks = nil
		return
	}

	block := l.blocks[b]
	switch {
	case len(block) == 0:
		l.blocks = slices.Delete(l.blocks, b, b+1)
	case len(block) > blockLen/8:
	case b+1 < len(l.blocks) && len(l.blocks[b+1]) <= blockLen/2:
		l.blocks[b] = append(block, l.blocks[b+1]...)
		l.blocks = slices.Delete(l.blocks, b+1, b+2)
	case cap(block) > 8 && len(block)*4 <= cap(block):
		l.blocks[b] = append(make([]T, 0, 2*len(block)), block...)
	}
}

// All returns a copy of the elements, in order.
func (l *BlockList[T]) All() []T { return slices.Concat(l.blocks...) }
