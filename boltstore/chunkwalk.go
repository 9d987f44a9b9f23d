package boltstore

import (
	"errors"
	"fmt"

	"go.etcd.io/bbolt"

	"wayside/edge"
)

// chunkSource walks the chunks of one ledger in order, in the main file or in a
// volume. What a volume cannot give is passed over.
type chunkSource interface {
	// seek goes to the last chunk whose key is not behind the entry, or the first.
	seek(entry int64)
	next()
	// trusted reports whether the keys are known to be intact, so that seek cannot be misled.
	trusted() bool
	// at returns the key and value where the source stands, or false at the end.
	at() (first int64, value chunkValue, ok bool)
}

// mappedChunks are those of a ledger in the main file.
type mappedChunks struct {
	ledger *bbolt.Bucket
	cur    *bbolt.Cursor
	key    []byte
}

func (m *mappedChunks) seek(entry int64) {
	m.cur = m.ledger.Cursor()
	want := number(uint64(entry))
	k, _ := m.cur.Seek(want)
	switch {
	case string(k) == string(want):
	case k == nil:
		k, _ = m.cur.Last()
	default:
		if k, _ = m.cur.Prev(); k == nil {
			k, _ = m.cur.First()
		}
	}
	m.key = k
}

func (m *mappedChunks) trusted() bool { return false }

func (m *mappedChunks) next() { m.key, _ = m.cur.Next() }

func (m *mappedChunks) at() (int64, chunkValue, bool) {
	n, ok := keyNumber(m.key)
	if !ok {
		return 0, mapped(nil), m.key != nil
	}
	var v mapped
	if b := m.ledger.Bucket(m.key); b != nil {
		v = b.Get(keyValue)
	}
	return int64(n), v, true
}

// plainChunks are those of a ledger in a volume.
type plainChunks struct {
	ledger *treeBucket // nil if it is unreachable
	cur    *treeCursor
}

func (p *plainChunks) seek(entry int64) {
	var key []byte // nil finds the first chunk even if keys are out of order
	if entry > 0 {
		key = number(uint64(entry))
	}
	p.cur = p.ledger.seek(key)
}

func (p *plainChunks) trusted() bool { return false }

func (p *plainChunks) next() { p.cur.next() }

func (p *plainChunks) at() (int64, chunkValue, bool) {
	if !p.cur.valid() {
		return 0, nil, false
	}
	n, ok := keyNumber(p.cur.key())
	if !ok {
		return 0, mapped(nil), true
	}
	b, err := p.cur.bucket()
	if err != nil {
		return int64(n), mapped(nil), true
	}
	v := b.seek(keyValue)
	if !v.at(keyValue) {
		return int64(n), mapped(nil), true
	}
	return int64(n), plainValue{v}, true
}

// plainValue is a value where a tree's cursor stands.
type plainValue struct{ cur *treeCursor }

func (v plainValue) size() int { return v.cur.valueSize() }

func (v plainValue) read(room []byte, offset, n int) ([]byte, error) {
	return v.cur.read(room, offset, n)
}

// viewLedger reads the chunks of a ledger in the file that holds it. It is
// edge.ErrClosed when the ledger is not there any more, and errUnread when what fn has seen is void.
func (h *shelf) viewLedger(m *medium, number, topic uint64, id int64, fn func(src chunkSource) error) error {
	f, err := h.take(number)
	if err != nil {
		return err
	}
	for {
		if err := f.viewLedger(m, topic, id, fn); !errors.Is(err, errTurned) {
			return m.weigh(err)
		}
	}
}

// errTurned says that a main file became a volume, or the other way round at a
// repair, while somebody was about to read it.
var errTurned = errors.New("file changes its part")

func (f *file) viewLedger(m *medium, topic uint64, id int64, fn func(src chunkSource) error) error {
	plain := func(t *treeFile) error {
		led, err := t.find(blocksPath(topic, id)...)
		if err != nil {
			return err
		}
		return fn(&plainChunks{ledger: led})
	}
	switch {
	case !f.mapped():
		return f.plain(m, func(t *treeFile, w *witness) error { return f.viewVolume(t, w, topic, id, fn) })
	case f.faulted.Load():
		return f.view(func(tx *bbolt.Tx) error { return f.besideMap(m, tx, plain) })
	}
	err := f.view(func(tx *bbolt.Tx) error {
		if led := lookupBucket(rootBucket(tx), blocksPath(topic, id)...); led != nil {
			return fn(&mappedChunks{ledger: led})
		}
		return fmt.Errorf("ledger: %w", edge.ErrClosed)
	})
	if err != nil && errors.As(err, new(*misread)) {
		f.faulted.Store(true)
		if !m.isAlone() { // whatever others have proven of the page: what lies behind it is read the next time
			return fmt.Errorf("%w: %s", errUnread, err.Error())
		}
	}
	return err
}

// eachChunk visits, in order, the intact chunks that overlap a piece of one ledger, each with
// the part of the piece that it covers. Keys have no checksum, so only a chunk that opens is
// trusted to tell where the walk is.
func eachChunk(src chunkSource, piece edge.Range, visit func(c *chunk, covers edge.Range) error) error {
	rewound := src.trusted()
	next := piece.First
	for src.seek(next.Entry); ; {
		first, value, ok := src.at()
		var c chunk
		err := edge.ErrCorrupt
		if ok {
			c, err = openChunk(next.Ledger, first, value)
		}
		switch {
		case !rewound && (err != nil || first > next.Entry || c.last() < next.Entry):
			rewound = true // a corrupt key may have misled the search
			src.seek(0)
			continue
		case !ok || err == nil && first > piece.Last.Entry:
			return nil
		case err == nil && c.last() >= next.Entry:
			covers := edge.Range{First: next, Last: piece.Last}
			covers.First.Entry, covers.Last.Entry = max(first, next.Entry), min(c.last(), piece.Last.Entry)
			if err := visit(&c, covers); err != nil || covers.Last == piece.Last {
				return err
			}
			next = covers.Last.Next()
		}
		rewound = true
		src.next()
	}
}

// eachEntry visits the intact entries of c that lie in covers. An entry's data is valid only
// during the call.
func (c *chunk) eachEntry(covers edge.Range, visit func(*edge.Entry) error) error {
	var e edge.Entry
	for walk := c.at(covers.First.Entry); walk.more(); {
		f, ok := walk.read()
		if f.entry > covers.Last.Entry {
			break
		}
		if e = (edge.Entry{}); !ok || f.entry < covers.First.Entry || c.openInto(&e, &f) != nil {
			continue
		}
		if err := visit(&e); err != nil {
			return err
		}
	}
	return nil
}
