package journal

import (
	"bytes"
	"os"
	"path/filepath"
	"slices"
	"testing"
)

func TestDamagedTailIsDistinguishedFromTornWrite(t *testing.T) {
	r := newRig(t, func(o *Options) { o.SegmentBytes = 64 << 10 })
	var starts []int // of the frames of commits 1 to 3
	for _, size := range []int{100, 1500, 3000} {
		at, _, err := r.log.Append(append(make([]byte, FrameHeaderSize), bytes.Repeat([]byte("x"), size)...))
		if err != nil {
			t.Fatal(err)
		}
		starts = append(starts, int(at.Pos)-FrameHeaderSize)
	}
	r.close()
	path := filepath.Join(r.opts.Dir, segmentName(1))
	good, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	check := func(what string, damage func(b []byte), torn bool, want ...Gap) {
		t.Helper()
		b := bytes.Clone(good)
		damage(b)
		if err := os.WriteFile(path, b, 0o600); err != nil {
			t.Fatal(err)
		}
		o := r.opts
		o.ReadOnly = true
		l, err := Open(o)
		if err != nil {
			t.Fatal(err)
		}
		defer l.Close() //nolint:errcheck // read-only
		gaps, err := l.Replay(0, func(Record) error { return nil })
		if err != nil || !slices.Equal(gaps, want) || l.Torn() != torn {
			t.Fatalf("%s: gaps %v, torn %t, error %v; want gaps %v, torn %t", what, gaps, l.Torn(), err, want, torn)
		}
	}
	second, last := starts[1], starts[2]
	check("intact", func([]byte) {}, false)
	check("earlier use of the file", func(b []byte) { copy(b[last+pageSize:], bytes.Repeat([]byte("old"), 3000)) }, false)
	for _, offset := range []int{0, 7, 8, 12, 13, 15, 16, 23, 24, 31, 32, 1000, FrameHeaderSize + 2999} {
		check("flipped bit", func(b []byte) { b[last+offset] ^= 1 << (offset % 8) }, false, Gap{3, 3})
	}
	check("later commit", func(b []byte) {
		clear(b[second : second+100])
		clear(b[last+1024 : last+1536])
	}, false, Gap{2, 3})
	check("unwritten sector", func(b []byte) { clear(b[last+1024 : last+1536]) }, true)
	check("erased page", func(b []byte) { copy(b[last:], bytes.Repeat([]byte{0xFF}, pageSize)) }, true)
	check("unwritten header", func(b []byte) {
		clear(b[second : second/sectorSize*sectorSize+sectorSize])
		clear(b[last:])
	}, true)
}
