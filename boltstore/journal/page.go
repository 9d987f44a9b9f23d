package journal

// What reaches a disk are whole pages.
const (
	pageBytes = 4096

	// Padding is the most that a write adds to a group, in bytes: the link that starts a
	// segment, and zeros up to the end of a page.
	Padding = FrameHead + linkBytes + pageBytes
)

// place is where a frame begins that follows at: there, or at the next page if that saves
// it one: each group of a sensor's readings is one then.
func place(at, need, size int64) int64 {
	next := pageUp(at)
	if pages := pageUp(at+need) - at/pageBytes*pageBytes; next+need <= size && pages > pageUp(need) {
		return next
	}
	return at
}

func pageUp(at int64) int64 { return (at + pageBytes - 1) &^ (pageBytes - 1) }

// fill appends zeros up to the end of the last page of b, which is written at an offset,
// if none of that page has been written before: part of a page would have to be read first.
func fill(b []byte, at int64) []byte {
	end := at + int64(len(b))
	if rest := pageUp(end) - end; end&^(pageBytes-1) >= at && rest > 0 {
		return append(b, make([]byte, rest)...)
	}
	return b
}
