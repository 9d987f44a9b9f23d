package uplink

import (
	"errors"
	"fmt"
	"slices"
	"time"

	"wayside/edge"
	"wayside/edge/memory"
	"wayside/uplink/internal/shard"
	"wayside/wire"
	"wayside/wire/pulsarpb"
)

// decodeStep is the most messages of an entry that become items at once. An item takes
// some 300 bytes, a message in a batch as few as 6, so a large batch is decoded in steps
// as the window drains.
const decodeStep = 128

// decoding is the state of the first of forwarder.packed while it is being decoded.
type decoding struct {
	entry    *entryRef // owns the entry's memory; nil between entries
	messages wire.Iterator
	header   entryHeader
	charged  bool // the uplink's memory pool covers a full window of its items
	permits  int  // flow permits of the entry that are not assigned to an item yet
}

// entryHeader holds the fields that all messages of an entry share.
type entryHeader struct {
	schema      cachedSchema
	replicateTo []string
	compressed  bool
	zstdPayload []byte // as stored, if the entry is one zstd-compressed message
	altered     alterations
}

// decode decodes delivered entries into the window while it has room. It reports whether
// it decoded anything.
func (r *reader) decode(now time.Time) (some bool) {
	r.memoryRetryAt = time.Time{}
	done := 0
	defer func() { r.undecoded = slices.Delete(r.undecoded, 0, done) }()
	for done < len(r.undecoded) && r.wantsMessages() {
		d := &r.undecoded[done]
		ways, known := r.f.sharder.assignment.Resolve(d.Entry.LastIndex())
		if !known {
			return some // the forwarder is woken once the partition layout is saved
		}
		var items []item
		if r.decoding.entry == nil {
			var ok bool
			if items, ok = r.beginEntry(d, ways, now); !ok {
				return some
			}
		}
		if items == nil {
			items = r.nextItems(d)
		}
		some = true
		if items = r.filterShard(ways, items); r.decoding.messages.Remaining() > 0 {
			r.addPartialEntry(&d.Entry, items)
			continue
		}
		r.finishEntry(&d.Entry, items, now)
		done++
	}
	return some
}

// wantsMessages reports whether the window has room for more items.
func (r *reader) wantsMessages() bool {
	w, most := &r.f.planner.Window, r.f.up.opts.WindowMessages
	switch {
	case w.Empty(), r.f.planner.Starved && w.Newest().Last < r.f.planner.StarvedUntil:
		return true
	case r.decoding.entry != nil && (r.f.sender.producer == nil || !r.decoding.charged || len(w.All()) >= most):
		return false
	}
	return w.Bytes < r.f.sender.windowBytes()
}

// beginEntry starts decoding an entry. It returns an item if the entry is forwarded or
// dead-lettered without being decoded, and false if it has to wait for memory or for its
// schema.
func (r *reader) beginEntry(d *edge.Delivery, ways shard.Layout, now time.Time) (items []item, ok bool) {
	e := &d.Entry
	var m wire.Message
	var header entryHeader
	err := m.ParseStored(e.Data)
	h := r.newEntryRef(d)
	forward := err == nil && !m.LocalOnly && !e.Meta.Downlink
	if forward && !(r.readSchema(e, &header, now) && r.takeMemory(h, e, &m, now)) {
		return nil, false
	}
	r.begin(e)
	r.decoding = decoding{entry: h, header: header, charged: d.Lease.Bytes() >= cost(e), permits: unacked(d)}
	settled := e.LastIndex() < r.f.planner.Plan.Next // it was read again for the sake of an earlier chunk
	switch {
	case forward:
		items = r.openEntry(h, e, &m)
	case e.Meta.Downlink: // it came from the cloud, so forwarding it would create a loop
		r.f.counters.returned.Add(int64(unacked(d)))
	case err != nil:
		items = h.undecodedItem(e, "its metadata is malformed: "+err.Error())
	case !settled && ways.Owns(r.f.sharder.id, e.Index, nil, nil) && (!e.Meta.Chunk.IsChunk() || e.Meta.Chunk.Last()):
		if n := int64(unacked(d)); r.f.counters.localOnly.Add(n) == n {
			r.f.up.opts.Logger.Info("messages with replication disabled are not forwarded", "topic", r.f.name.String(), "route", r.f.route.Name)
		}
	}
	if settled {
		items, r.decoding.messages = nil, wire.Iterator{}
	}
	return items, true
}

// openEntry prepares f.decoding.messages, or returns the one item that stands for the entry.
func (r *reader) openEntry(h *entryRef, e *edge.Entry, m *wire.Message) []item {
	if m.ListItems > wire.MaxListItems {
		return h.undecodedItem(e, fmt.Sprintf("it has more than %d properties", wire.MaxListItems))
	}
	if m.IsChunk() && !e.Meta.Chunk.IsChunk() {
		return h.undecodedItem(e, "it is a chunk with an invalid uuid or chunk ID")
	}
	header := &r.decoding.header
	header.replicateTo, header.compressed = m.ReplicateTo(), m.Compression != 0
	header.altered.addIf(m.HasReplicatedFrom, AlteredReplicatedFrom)
	if m.EncryptionKeys > 0 {
		return r.encryptedItem(h, e, m)
	}
	if e.Meta.Chunk.IsChunk() {
		switch complete, reason := r.f.assembler.add(h, e, m, r.f.now); {
		case reason != "":
			return h.undecodedItem(e, reason)
		case !complete:
			return nil
		}
	}
	messages, err := r.f.up.unpacker.Iterate(m, r.f.up.opts.MaxUncompressedSize)
	switch {
	case errors.Is(err, wire.ErrTooLarge) && r.exceedsMemory(m) && !m.Batch:
		return r.storedItem(h, e, m, r.memoryReason(m))
	case errors.Is(err, wire.ErrTooLarge) && r.exceedsMemory(m):
		return h.undecodedItem(e, r.memoryReason(m))
	case err != nil:
		return h.undecodedItem(e, fmt.Sprintf("it cannot be decoded: %v", err))
	case messages.Remaining() != int(e.Meta.Messages):
		return h.undecodedItem(e, fmt.Sprintf("holds %d messages, its header says %d", messages.Remaining(), e.Meta.Messages))
	}
	if m.Compression == pulsarpb.CompressionType_ZSTD && !m.Batch {
		header.zstdPayload = m.Payload
	}
	r.decoding.messages = messages
	return nil
}

// exceedsMemory reports whether an entry is too large to be decompressed.
func (r *reader) exceedsMemory(m *wire.Message) bool {
	return m.Compression != 0 && int64(m.UncompressedSize) > int64(r.f.up.opts.MaxUncompressedSize)
}

func (r *reader) memoryReason(m *wire.Message) string {
	return fmt.Sprintf("its uncompressed size of %d bytes exceeds %d, a quarter of limits.memory", m.UncompressedSize, r.f.up.opts.MaxUncompressedSize)
}

// nextItems decodes up to decodeStep messages. It skips those that were settled before a
// restart, acknowledged by an administrator, or removed by compaction.
func (r *reader) nextItems(d *edge.Delivery) []item {
	items, messages := r.scratch[:0], &r.decoding.messages
	for len(items) < decodeStep && messages.Next() {
		s := &messages.Message
		i := s.Index
		acked := d.AckSet != nil && (i/64 >= len(d.AckSet) || d.AckSet[i/64]&(1<<(i%64)) == 0)
		if acked || s.CompactedOut || d.Entry.Index+uint64(i) < r.f.planner.Plan.Next {
			continue
		}
		items = append(items, item{Msg: message{entry: r.decoding.entry}})
		r.fill(&items[len(items)-1], &d.Entry, s)
	}
	r.scratch = items
	return items
}

// addPartialEntry adds items of an entry that has more messages to decode. They get a held of
// their own, which owns no memory and does not move the cursor past the entry.
func (r *reader) addPartialEntry(e *edge.Entry, items []item) {
	r.decodedBelow = e.Index + uint64(r.decoding.messages.Message.Index) + 1
	owner := r.decoding.entry
	if len(items) > 0 {
		h := &entryRef{
			position: e.Position, through: r.f.assembler.ackLimit(e.Position.Before()), refs: len(items),
			publishTime: owner.publishTime, receiveTime: owner.receiveTime, receiveMono: owner.receiveMono, boot: owner.boot, producer: owner.producer,
		}
		for i := range items {
			items[i].Msg.entry = h
			r.f.planner.Window.Add(&items[i])
		}
		r.decoding.permits -= len(items)
	}
	clear(r.scratch)
}

// finishEntry adds the last items of an entry.
func (r *reader) finishEntry(e *edge.Entry, items []item, now time.Time) {
	h, permits := r.decoding.entry, r.decoding.permits
	r.decoding = decoding{}
	if w := &r.f.planner.Window; len(items) == 0 && !w.Empty() {
		if last := w.Newest().Msg.entry; last.position == h.position { // an earlier step still uses the memory
			last.lease, last.decodedLease, last.oversized = h.lease, h.decodedLease, h.oversized
			h.lease, h.decodedLease, h.oversized = memory.Lease{}, memory.Lease{}, nil
		}
	}
	r.decodedBelow, r.lastPosition, r.lastReceiveTime = e.LastIndex()+1, e.Position, e.Meta.ReceiveTime
	r.addItems(h, permits, items, now)
}

// dropUndecoded releases the entries that were delivered and are not completely decoded.
func (r *reader) dropUndecoded() {
	for i := range r.undecoded {
		h := r.decoding.entry
		if i > 0 || h == nil {
			h = r.newEntryRef(&r.undecoded[i])
		}
		r.f.drop(h)
	}
	r.undecoded, r.decoding = nil, decoding{}
	r.f.up.oversized.leave(r.f)
}
