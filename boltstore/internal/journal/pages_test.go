package journal

import (
	"os"
	"testing"
)

// A group touches no more pages than it needs, and a page that is new is written whole:
// else the system reads it first.
func TestWritesAreWholePages(t *testing.T) {
	const size = 2500 // two do not fit a page
	fresh := int64(-1)
	segment := ""
	r := newRig(t, func(o *Options) {
		o.hooks.write = func(f *os.File, b []byte, at int64) error {
			if segment != f.Name() {
				segment, fresh = f.Name(), segmentHeaderSize
			}
			end := at + int64(len(b))
			if pages := (roundUpToPage(end) - at/pageSize*pageSize) / pageSize; at != segmentHeaderSize && pages > 1 {
				t.Errorf("a write at %d touches %d pages", at, pages)
			}
			if end > fresh && end%pageSize != 0 {
				t.Errorf("a write from %d to %d leaves a part of a new page", at, end)
			}
			fresh = max(fresh, roundUpToPage(end))
			return nil
		}
	})
	for i := range 20 {
		r.add(text(i, size))
		r.add(text(i, 300))
	}
	r.reopen()
}
