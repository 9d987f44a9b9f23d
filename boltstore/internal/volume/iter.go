package volume

import (
	"errors"
	"fmt"

	"go.etcd.io/bbolt"

	"wayside/boltstore/internal/boltfile"
	"wayside/boltstore/internal/format"
	"wayside/boltstore/internal/vfs"
	"wayside/edge"
)

// BlockIter walks the chunks of one ledger in order, in the main file or in a
// volume. What a volume cannot give is passed over.
type BlockIter interface {
	// SeekEntry goes to the last chunk whose key is not behind the entry, or the first.
	SeekEntry(entry int64)
	Next()
	// Trusted reports whether the keys are known to be intact, so that seek cannot be misled.
	Trusted() bool
	// Current returns the key and value where the source stands, or false at the end.
	Current() (first int64, value format.BlockValue, ok bool)
}

// mmapIter are those of a ledger in the main file.
type mmapIter struct {
	ledger *bbolt.Bucket
	cur    *bbolt.Cursor
	key    []byte
}

func (m *mmapIter) SeekEntry(entry int64) {
	m.cur = m.ledger.Cursor()
	want := format.NumberKey(uint64(entry))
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

func (m *mmapIter) Trusted() bool { return false }

func (m *mmapIter) Next() { m.key, _ = m.cur.Next() }

func (m *mmapIter) Current() (int64, format.BlockValue, bool) {
	n, ok := format.ParseNumberKey(m.key)
	if !ok {
		return 0, format.BytesValue(nil), m.key != nil
	}
	var v format.BytesValue
	if b := m.ledger.Bucket(m.key); b != nil {
		v = b.Get(format.KeyValue)
	}
	return int64(n), v, true
}

// preadIter are those of a ledger in a volume.
type preadIter struct {
	ledger *boltfile.Bucket // nil if it is unreachable
	cur    *boltfile.Cursor
}

func (p *preadIter) SeekEntry(entry int64) {
	var key []byte // nil finds the first chunk even if keys are out of order
	if entry > 0 {
		key = format.NumberKey(uint64(entry))
	}
	p.cur = p.ledger.Seek(key)
}

func (p *preadIter) Trusted() bool { return false }

func (p *preadIter) Next() { p.cur.Next() }

func (p *preadIter) Current() (int64, format.BlockValue, bool) {
	if !p.cur.Valid() {
		return 0, nil, false
	}
	n, ok := format.ParseNumberKey(p.cur.Key())
	if !ok {
		return 0, format.BytesValue(nil), true
	}
	b, err := p.cur.Bucket()
	if err != nil {
		return int64(n), format.BytesValue(nil), true
	}
	v := b.Seek(format.KeyValue)
	if !v.At(format.KeyValue) {
		return int64(n), format.BytesValue(nil), true
	}
	return int64(n), preadValue{v}, true
}

// preadValue is a value where a tree's cursor stands.
type preadValue struct{ cur *boltfile.Cursor }

func (v preadValue) Size() int { return v.cur.ValueSize() }

func (v preadValue) Slice(buf []byte, offset, n int) ([]byte, error) {
	return v.cur.ReadValueAt(buf, offset, n)
}

// ErrRoleChanged says that a main file became a volume, or the other way round at a
// repair, while somebody was about to read it.
var ErrRoleChanged = errors.New("file changes its part")

func (f *File) viewLedger(m *vfs.ReadRetrier, topic uint64, id int64, fn func(src BlockIter) error) error {
	plain := func(t *boltfile.File) error {
		log, err := t.Find(format.BlocksPath(topic, id)...)
		if err != nil {
			return err
		}
		return fn(&preadIter{ledger: log})
	}
	switch {
	case !f.isMapped():
		return f.Pread(m, func(t *boltfile.File, w *vfs.TolerantReader) error { return f.ViewVolume(t, w, topic, id, fn) })
	case f.faulted.Load():
		return f.View(func(tx *bbolt.Tx) error { return f.preadTx(m, tx, plain) })
	}
	err := f.View(func(tx *bbolt.Tx) error {
		if log := format.LookupBucket(format.RootBucket(tx), format.BlocksPath(topic, id)...); log != nil {
			return fn(&mmapIter{ledger: log})
		}
		return fmt.Errorf("ledger: %w", edge.ErrClosed)
	})
	if err != nil && errors.As(err, new(*vfs.ReadError)) {
		f.faulted.Store(true)
		if !m.IsBlocking() { // whatever others have proven of the page: what lies behind it is read the next time
			return fmt.Errorf("%w: %s", vfs.ErrTransientRead, err.Error())
		}
	}
	return err
}

// EachBlock visits, in order, the intact chunks that overlap a piece of one ledger, each with
// the part of the piece that it covers. Keys have no checksum, so only a chunk that opens is
// trusted to tell where the walk is.
func EachBlock(src BlockIter, piece edge.Range, visit func(c *format.Block, covers edge.Range) error) error {
	rewound := src.Trusted()
	next := piece.First
	for src.SeekEntry(next.Entry); ; {
		first, value, ok := src.Current()
		var c format.Block
		err := edge.ErrCorrupt
		if ok {
			c, err = format.OpenBlock(next.Ledger, first, value)
		}
		switch {
		case !rewound && (err != nil || first > next.Entry || c.LastEntry() < next.Entry):
			rewound = true // a corrupt key may have misled the search
			src.SeekEntry(0)
			continue
		case !ok || err == nil && first > piece.Last.Entry:
			return nil
		case err == nil && c.LastEntry() >= next.Entry:
			covers := edge.Range{First: next, Last: piece.Last}
			covers.First.Entry, covers.Last.Entry = max(first, next.Entry), min(c.LastEntry(), piece.Last.Entry)
			if err := visit(&c, covers); err != nil || covers.Last == piece.Last {
				return err
			}
			next = covers.Last.Next()
		}
		rewound = true
		src.Next()
	}
}
