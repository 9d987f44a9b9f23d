package boltstore

import (
	"wayside/edge"
	"wayside/edge/memory"
)

// merger puts chunks that follow each other together.
type merger struct {
	out     []filedChunk
	arena   []byte // values; what does not fit gets memory of its own
	entries []edge.Entry
	bytes   int
}

func (m *merger) add(c *chunk) error {
	walk := c.at(c.first)
	for walk.more() {
		f, ok := walk.read()
		if !ok {
			continue
		}
		e, err := c.open(f)
		if err != nil {
			continue
		}
		if n := len(m.entries); n > 0 && (m.entries[n-1].Position.Next() != e.Position || m.entries[n-1].LastIndex()+1 != e.Index || m.bytes >= mergedBytes) {
			m.flush()
		}
		m.entries = append(m.entries, e)
		m.bytes += len(e.Data) + frameOverhead
	}
	return nil
}

// copy takes a chunk as it is. What in it is rotten stays so: readers see it.
func (m *merger) copy(c *chunk) error {
	m.flush()
	value := m.room(c.value.size())
	read, err := c.value.read(value, 0, len(value))
	if err == nil {
		copy(value, read) // short values are cached, and not read into value
		m.put(c, value)
	}
	return err
}

// put adds c unchanged. value is its encoding, and is not copied.
func (m *merger) put(c *chunk, value []byte) {
	m.flush()
	m.out = append(m.out, filedChunk{c.ledger, storedChunk{c.first, c.last(), value}})
}

// room is memory for a value: of the arena, unless that is used up.
func (m *merger) room(n int) []byte {
	start := len(m.arena)
	switch {
	case start+n <= cap(m.arena):
	case start == 0 && n <= memory.Large:
		m.arena = make([]byte, 0, n) // the next one is as large
	default:
		memory.MakeRoom(n)
		return make([]byte, n)
	}
	m.arena = m.arena[:start+n]
	return m.arena[start : start+n : start+n]
}

func (m *merger) flush() {
	if len(m.entries) == 0 {
		return
	}
	first := &m.entries[0]
	start := len(m.arena)
	value := appendChunk(m.arena, first.Position, first.Index, len(m.entries), func(i int) (*edge.EntryMetadata, []byte) {
		return &m.entries[i].Meta, m.entries[i].Data
	})
	if cap(value) == cap(m.arena) {
		m.arena = value
	}
	value = value[start:len(value):len(value)]
	last := m.entries[len(m.entries)-1].Position.Entry
	m.out = append(m.out, filedChunk{first.Position.Ledger, storedChunk{first.Position.Entry, last, value}})
	m.entries, m.bytes = m.entries[:0], 0
}

func (m *merger) end() []filedChunk {
	m.flush()
	return m.out
}
