package boltstore

import (
	"wayside/boltstore/internal/format"
	"wayside/edge"
	"wayside/edge/memory"
)

// blockMerger puts chunks that follow each other together.
type blockMerger struct {
	out     []flushedBlock
	buf     []byte // values; what does not fit gets memory of its own
	entries []edge.Entry
	bytes   int
}

func (m *blockMerger) add(c *format.Block) error {
	walk := c.FramesFrom(c.FirstEntry)
	for walk.More() {
		f, ok := walk.ReadFrame()
		if !ok {
			continue
		}
		e, err := c.Decode(f)
		if err != nil {
			continue
		}
		if n := len(m.entries); n > 0 && (m.entries[n-1].Position.Next() != e.Position || m.entries[n-1].LastIndex()+1 != e.Index || m.bytes >= maxMergedBlock) {
			m.flush()
		}
		m.entries = append(m.entries, e)
		m.bytes += len(e.Data) + frameOverhead
	}
	return nil
}

// copy takes a chunk as it is. What in it is rotten stays so: readers see it.
func (m *blockMerger) copy(c *format.Block) error {
	m.flush()
	value := m.alloc(c.Value.Size())
	read, err := c.Value.Slice(value, 0, len(value))
	if err == nil {
		copy(value, read) // short values are cached, and not read into value
		m.put(c, value)
	}
	return err
}

// put adds c unchanged. value is its encoding, and is not copied.
func (m *blockMerger) put(c *format.Block, value []byte) {
	m.flush()
	m.out = append(m.out, flushedBlock{c.Ledger, format.RawBlock{FirstEntry: c.FirstEntry, Value: value}})
}

// alloc is memory for a value: of the arena, unless that is used up.
func (m *blockMerger) alloc(n int) []byte {
	start := len(m.buf)
	switch {
	case start+n <= cap(m.buf):
	case start == 0 && n <= memory.Large:
		m.buf = make([]byte, 0, n) // the next one is as large
	default:
		memory.MakeRoom(n)
		return make([]byte, n)
	}
	m.buf = m.buf[:start+n]
	return m.buf[start : start+n : start+n]
}

func (m *blockMerger) flush() {
	if len(m.entries) == 0 {
		return
	}
	first := &m.entries[0]
	start := len(m.buf)
	value := format.AppendBlock(m.buf, first.Position, first.Index, len(m.entries), func(i int) (*edge.EntryMetadata, []byte) {
		return &m.entries[i].Meta, m.entries[i].Data
	})
	if cap(value) == cap(m.buf) {
		m.buf = value
	}
	value = value[start:len(value):len(value)]
	m.out = append(m.out, flushedBlock{first.Position.Ledger, format.RawBlock{FirstEntry: first.Position.Entry, Value: value}})
	m.entries, m.bytes = m.entries[:0], 0
}

func (m *blockMerger) finish() []flushedBlock {
	m.flush()
	return m.out
}
