package journal

import (
	"fmt"
	"log/slog"
	"os"
)

// Options configures a Log. DefaultOptions sets everything except Dir.
type Options struct {
	Dir    string // must exist; the log owns the segment files in it
	Logger *slog.Logger
	// SegmentBytes is the size of a segment file, a multiple of 4096. A larger record gets a
	// dedicated segment.
	SegmentBytes int64
	// MaxRecycled is the number of released segments that are kept for reuse.
	MaxRecycled int
	// KeepFiles, if not nil, reports whether every released segment that can be reused must be kept.
	// It must be safe for concurrent use.
	KeepFiles func() bool

	// ReadOnly prevents changes to the directory. Start, Append and Release must not be called.
	ReadOnly bool
	// Sync makes the writes to a file durable. The default is fdatasync.
	Sync func(f *os.File) error
	// Read reads from a file. The default is (*os.File).ReadAt. During Open and Replay, EIO counts
	// as a bad sector and any other error aborts the call.
	Read func(f *os.File, b []byte, at int64) (int, error)

	hooks hooks
}

// hooks inject disk faults in this package's tests. Nil functions are skipped.
type hooks struct {
	write  func(f *os.File, b []byte, at int64) error // before each write of frames
	create func() error                               // before a segment is created
}

// DefaultOptions returns the default options.
func DefaultOptions() Options {
	return Options{Logger: slog.New(slog.DiscardHandler), SegmentBytes: 16 << 20, MaxRecycled: 1}
}

// minSegment is the minimum size of a segment, which leaves space after the header and the link.
const minSegment = 16 << 10

// maxRecord is the maximum size of a record's payload, in bytes.
const maxRecord = 1 << 30

func (o Options) check() error {
	if o.SegmentBytes < minSegment || o.SegmentBytes > maxRecord || o.SegmentBytes%segmentHeaderSize != 0 {
		return fmt.Errorf("journal: invalid SegmentBytes %d", o.SegmentBytes)
	}

	return nil
}
