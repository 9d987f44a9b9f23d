// Package roaring64 stands in for the library in which the official client keeps the
// entries that are to be delivered again.
package roaring64

import "slices"

// Bitmap is a set of numbers.
type Bitmap struct{ sorted []uint64 }

// NewBitmap makes an empty set.
func NewBitmap() *Bitmap { return new(Bitmap) }

// Add puts a number in.
func (b *Bitmap) Add(x uint64) {
	if i, there := slices.BinarySearch(b.sorted, x); !there {
		b.sorted = append(b.sorted, x) // slices.Insert makes 3 KB of program
		copy(b.sorted[i+1:], b.sorted[i:])
		b.sorted[i] = x
	}
}

// ToArray is a copy of what the set holds, in order.
func (b *Bitmap) ToArray() []uint64 { return slices.Clone(b.sorted) }
