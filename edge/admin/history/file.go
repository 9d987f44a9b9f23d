package history

import (
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"slices"

	"wayside/edge/varint"
)

// File holds the saved history. An *os.File implements it.
type File interface {
	io.ReaderAt
	io.WriterAt
	Sync() error
}

// FileSize is the size in bytes that the owner of a File should allocate. It is never exceeded.
const FileSize = 2 * slotSize

// A slot starts with a header: the magic, which includes the version of the format, the CRC-32 of
// the rest, the length of the body, and a sequence number. The numbers have 32 bits and are
// little-endian. The body is a sequence of varints and texts; see state.encode.
const (
	slotSize   = 128 << 10
	magic      = "WSH1"
	headerSize = 16
)

var errCorrupt = errors.New("the content is corrupt or from another version")

// load returns the newest valid state in f and its sequence number. The state is nil if there is
// none. An error can accompany a state if the other slot is unreadable.
func load(f File) (newest *state, sequence uint32, err error) {
	for slot := range int64(2) {
		h, n, slotErr := loadSlot(f, slot*slotSize)
		if slotErr != nil {
			err = fmt.Errorf("read slot %d: %w", slot, slotErr)
		} else if h != nil && (newest == nil || int32(n-sequence) > 0) {
			newest = h
			sequence = n
		}
	}

	return newest, sequence, err
}

// loadSlot returns a nil state for a slot that was never written.
func loadSlot(f File, offset int64) (*state, uint32, error) {
	var header [headerSize]byte
	if _, err := f.ReadAt(header[:], offset); err != nil && !errors.Is(err, io.EOF) {
		return nil, 0, err
	}

	if header == [headerSize]byte{} {
		return nil, 0, nil
	}

	length := binary.LittleEndian.Uint32(header[8:])
	if string(header[:4]) != magic || length > slotSize-headerSize {
		return nil, 0, errCorrupt
	}

	slot := make([]byte, headerSize+length)
	if n, err := f.ReadAt(slot, offset); n < len(slot) {
		return nil, 0, err
	}

	if crc32.ChecksumIEEE(slot[8:]) != binary.LittleEndian.Uint32(header[4:]) {
		return nil, 0, errCorrupt
	}

	h, err := decode(slot[headerSize:])

	return h, binary.LittleEndian.Uint32(header[12:]), err
}

// store fills in the header of an encoded slot, writes it and syncs it.
func store(f File, slot []byte, sequence uint32) error {
	copy(slot, magic)
	binary.LittleEndian.PutUint32(slot[8:], uint32(len(slot)-headerSize))
	binary.LittleEndian.PutUint32(slot[12:], sequence)
	binary.LittleEndian.PutUint32(slot[4:], crc32.ChecksumIEEE(slot[8:]))
	if _, err := f.WriteAt(slot, int64(sequence%2)*slotSize); err != nil {
		return err
	}

	return f.Sync()
}

// encode returns a slot with an empty header.
func (h *state) encode() []byte {
	b := make([]byte, headerSize)
	put := func(values ...int64) {
		for _, v := range values {
			b = binary.AppendVarint(b, v)
		}
	}
	put(int64(h.boot), h.offset, bit(h.trusted), bit(h.stopped), h.oldEnd, h.begin, h.end)

	for _, steps := range h.steps {
		put(int64(len(steps)))
		var previous int64
		for _, s := range steps {
			put(s.at-previous, bit(s.old), s.in, s.forwarded, s.backlog, s.stored, int64(s.link))
			previous = s.at
		}
	}

	put(int64(len(h.events)))

	for _, e := range h.events {
		put(e.at, bit(e.old), e.span, int64(slices.Index(kinds, e.kind)), int64(slices.Index(severities, e.severity)),
			e.count, int64(len(e.text)))
		b = append(b, e.text...)
	}

	return b
}

func bit(b bool) int64 {
	if b {
		return 1
	}

	return 0
}

// decoder reads the body of a slot.
type decoder struct{ varint.Decoder }

// maxTime bounds stored times in ms, so that computing with them cannot overflow.
const maxTime = 1 << 50

func (d *decoder) time() int64       { return d.IntBetween(-maxTime, maxTime) }
func (d *decoder) flag() bool        { return d.IntBetween(0, 1) == 1 }
func (d *decoder) upTo(high int) int { return int(d.IntBetween(0, int64(high))) }
func (d *decoder) text() string      { return string(d.Take(d.upTo(maxText))) }

func decode(body []byte) (*state, error) {
	d := decoder{varint.Decoder{Rest: body}}
	h := &state{
		boot:    uint64(d.Int()),
		offset:  d.time(),
		trusted: d.flag(),
		stopped: d.flag(),
		oldEnd:  d.time(),
		begin:   d.time(),
		end:     d.time(),
	}
	for i, r := range ranges {
		var at int64
		for range d.upTo(r.steps) {
			at += d.time()
			h.steps[i] = append(h.steps[i], step{
				stamp:     stamp{at, d.flag()},
				in:        d.Int(),
				forwarded: d.Int(),
				backlog:   d.Int(),
				stored:    d.Int(),
				link:      d.upTo(len(links) - 1),
			})
		}
	}

	perKind := map[Kind]int{}
	for range d.upTo(len(kinds) * eventsPerKind) {
		e := event{
			stamp:    stamp{d.time(), d.flag()},
			span:     d.time(),
			kind:     kinds[d.upTo(len(kinds)-1)],
			severity: severities[d.upTo(len(severities)-1)],
			count:    d.Int(),
			text:     d.text(),
		}
		perKind[e.kind]++
		if perKind[e.kind] > eventsPerKind {
			return nil, errCorrupt
		}

		h.events = append(h.events, e)
	}

	if !d.Done() {
		return nil, errCorrupt
	}

	return h, nil
}
