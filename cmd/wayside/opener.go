package main

import (
	"wayside/edge"
	"wayside/wire"
)

// opener lets the core look into entries for compaction.
type opener struct {
	unpacker wire.Unpacker
	limit    int // bytes that a batch may have uncompressed; what is larger is kept whole
}

// Keys implements edge.BatchCodec.
func (o *opener) Keys(data []byte, visit func(edge.MessageKey)) error {
	return o.unpacker.Keys(data, o.limit, func(k wire.Keyed) { visit(edge.MessageKey(k)) })
}

// FilterBatch implements edge.BatchCodec.
func (o *opener) FilterBatch(data []byte, keep func(index int) bool) ([]byte, error) {
	return o.unpacker.Thin(data, o.limit, keep)
}
