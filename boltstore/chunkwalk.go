package boltstore

import (
	"errors"
	"fmt"

	"go.etcd.io/bbolt"

	"wayside/edge"
)

// blockIter walks the chunks of one ledger in order, in the main file or in a
// volume. What a volume cannot give is passed over.
type blockIter interface {
	// seekEntry goes to the last chunk whose key is not behind the entry, or the first.
	seekEntry(entry int64)
	next()
	// trusted reports whether the keys are known to be intact, so that seek cannot be misled.
	trusted() bool
	// current returns the key and value where the source stands, or false at the end.
	current() (first int64, value blockValue, ok bool)
}

// mmapIter are those of a ledger in the main file.
type mmapIter struct {
	ledger *bbolt.Bucket
	cur    *bbolt.Cursor
	key    []byte
}

func (m *mmapIter) seekEntry(entry int64) {
	m.cur = m.ledger.Cursor()
	want := numberKey(uint64(entry))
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

func (m *mmapIter) trusted() bool { return false }

func (m *mmapIter) next() { m.key, _ = m.cur.Next() }

func (m *mmapIter) current() (int64, blockValue, bool) {
	n, ok := parseNumberKey(m.key)
	if !ok {
		return 0, mmapValue(nil), m.key != nil
	}
	var v mmapValue
	if b := m.ledger.Bucket(m.key); b != nil {
		v = b.Get(keyValue)
	}
	return int64(n), v, true
}

// preadIter are those of a ledger in a volume.
type preadIter struct {
	ledger *treeBucket // nil if it is unreachable
	cur    *treeCursor
}

func (p *preadIter) seekEntry(entry int64) {
	var key []byte // nil finds the first chunk even if keys are out of order
	if entry > 0 {
		key = numberKey(uint64(entry))
	}
	p.cur = p.ledger.seek(key)
}

func (p *preadIter) trusted() bool { return false }

func (p *preadIter) next() { p.cur.next() }

func (p *preadIter) current() (int64, blockValue, bool) {
	if !p.cur.valid() {
		return 0, nil, false
	}
	n, ok := parseNumberKey(p.cur.key())
	if !ok {
		return 0, mmapValue(nil), true
	}
	b, err := p.cur.bucket()
	if err != nil {
		return int64(n), mmapValue(nil), true
	}
	v := b.seek(keyValue)
	if !v.at(keyValue) {
		return int64(n), mmapValue(nil), true
	}
	return int64(n), preadValue{v}, true
}

// preadValue is a value where a tree's cursor stands.
type preadValue struct{ cur *treeCursor }

func (v preadValue) size() int { return v.cur.valueSize() }

func (v preadValue) slice(buf []byte, offset, n int) ([]byte, error) {
	return v.cur.readValueAt(buf, offset, n)
}

// viewLedger reads the chunks of a ledger in the file that holds it. It is
// edge.ErrClosed when the ledger is not there any more, and errTransientRead when what fn has seen is void.
func (h *fileSet) viewLedger(m *readRetrier, number, topic uint64, id int64, fn func(src blockIter) error) error {
	f, err := h.acquire(number)
	if err != nil {
		return err
	}
	for {
		if err := f.viewLedger(m, topic, id, fn); !errors.Is(err, errRoleChanged) {
			return m.classify(err)
		}
	}
}

// errRoleChanged says that a main file became a volume, or the other way round at a
// repair, while somebody was about to read it.
var errRoleChanged = errors.New("file changes its part")

func (f *file) viewLedger(m *readRetrier, topic uint64, id int64, fn func(src blockIter) error) error {
	plain := func(t *treeFile) error {
		log, err := t.find(blocksPath(topic, id)...)
		if err != nil {
			return err
		}
		return fn(&preadIter{ledger: log})
	}
	switch {
	case !f.isMapped():
		return f.pread(m, func(t *treeFile, w *tolerantReader) error { return f.viewVolume(t, w, topic, id, fn) })
	case f.faulted.Load():
		return f.view(func(tx *bbolt.Tx) error { return f.preadTx(m, tx, plain) })
	}
	err := f.view(func(tx *bbolt.Tx) error {
		if log := lookupBucket(rootBucket(tx), blocksPath(topic, id)...); log != nil {
			return fn(&mmapIter{ledger: log})
		}
		return fmt.Errorf("ledger: %w", edge.ErrClosed)
	})
	if err != nil && errors.As(err, new(*readError)) {
		f.faulted.Store(true)
		if !m.isBlocking() { // whatever others have proven of the page: what lies behind it is read the next time
			return fmt.Errorf("%w: %s", errTransientRead, err.Error())
		}
	}
	return err
}

// eachBlock visits, in order, the intact chunks that overlap a piece of one ledger, each with
// the part of the piece that it covers. Keys have no checksum, so only a chunk that opens is
// trusted to tell where the walk is.
func eachBlock(src blockIter, piece edge.Range, visit func(c *block, covers edge.Range) error) error {
	rewound := src.trusted()
	next := piece.First
	for src.seekEntry(next.Entry); ; {
		first, value, ok := src.current()
		var c block
		err := edge.ErrCorrupt
		if ok {
			c, err = openBlock(next.Ledger, first, value)
		}
		switch {
		case !rewound && (err != nil || first > next.Entry || c.lastEntry() < next.Entry):
			rewound = true // a corrupt key may have misled the search
			src.seekEntry(0)
			continue
		case !ok || err == nil && first > piece.Last.Entry:
			return nil
		case err == nil && c.lastEntry() >= next.Entry:
			covers := edge.Range{First: next, Last: piece.Last}
			covers.First.Entry, covers.Last.Entry = max(first, next.Entry), min(c.lastEntry(), piece.Last.Entry)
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
func (c *block) eachEntry(covers edge.Range, visit func(*edge.Entry) error) error {
	var e edge.Entry
	for walk := c.framesFrom(covers.First.Entry); walk.more(); {
		f, ok := walk.readFrame()
		if f.entry > covers.Last.Entry {
			break
		}
		if e = (edge.Entry{}); !ok || f.entry < covers.First.Entry || c.decodeInto(&e, &f) != nil {
			continue
		}
		if err := visit(&e); err != nil {
			return err
		}
	}
	return nil
}
