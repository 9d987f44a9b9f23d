package journal

// What reaches a disk are whole pages.
const (
	pageSize = 4096

	// Padding is the most that a write adds to a group, in bytes: the link that starts a
	// segment, and zeros up to the end of a page.
	Padding = FrameHeaderSize + linkSize + pageSize
)

// frameOffset is where a frame begins that follows at: there, or at the next page if that saves
// it one: each group of a sensor's readings is one then.
func frameOffset(at, need, size int64) int64 {
	next := roundUpToPage(at)
	if pages := roundUpToPage(at+need) - at/pageSize*pageSize; next+need <= size && pages > roundUpToPage(need) {
		return next
	}
	return at
}

func roundUpToPage(at int64) int64 { return (at + pageSize - 1) &^ (pageSize - 1) }

// padToPage appends zeros up to the end of the last page of b, which is written at an offset,
// if none of that page has been written before: part of a page would have to be read first.
func padToPage(b []byte, at int64) []byte {
	end := at + int64(len(b))
	if rest := roundUpToPage(end) - end; end&^(pageSize-1) >= at && rest > 0 {
		return append(b, make([]byte, rest)...)
	}
	return b
}
